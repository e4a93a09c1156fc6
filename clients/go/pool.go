package leasehold

import (
	"context"
	"errors"
	"slices"
)

// Pool is like [Client.Lock] for any one of 1 to 4,096 members, and [Hold.Member] says which.
// Duplicates count once. A member is the mutex "name:member", to which the options apply. A second
// call takes a second member; to take several at once, use [WithCount].
func (c *Client) Pool(ctx context.Context, name string, members []string, opts ...Option) (*Hold, error) {
	if len(members) == 0 {
		return nil, errorf(ErrInvalid, "a pool needs at least one member")
	}

	unique := slices.Compact(slices.Sorted(slices.Values(members)))
	return c.acquire(ctx, request{Name: &name, Members: unique}, opts)
}

// Member returns the member that [Client.Pool] has granted. It is empty for other locks, with
// [WithCount], and after [Client.Resume].
func (h *Hold) Member() string { return h.grant.Member }

// Members returns the members that [Client.Pool] has granted with [WithCount], sorted as text. It is
// empty for other locks, and after [Client.Resume].
func (h *Hold) Members() []string { return slices.Clone(h.grant.Members) }

// grantedNames returns the full names of the members that a pool's request was granted.
func grantedNames(req *request, grant *response) (names []string) {
	if req.Count == 0 && grant.Member != "" {
		return []string{*req.Name + ":" + grant.Member}
	}
	for _, member := range grant.Members {
		names = append(names, *req.Name+":"+member)
	}
	return names
}

// nameAfterMember gives the hold of a pool the name of the first mutex that was granted.
func (h *Hold) nameAfterMember(req *request, grant *response) error {
	names := grantedNames(req, grant)

	// An agent that has ignored the members has locked the pool's name, which protects none of them.
	if len(names) == 0 {
		return errorf(errors.ErrUnsupported, "the grant names no member of the pool: upgrade the agent")
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	h.name = names[0]
	return nil
}
