package leasehold

import (
	"context"
	"errors"
	"slices"
)

// Pool is like [Client.Lock] for any one of 1 to 4,096 members, and [Hold.Member] says which.
// Duplicates count once. A member is the mutex "name:member", to which the options apply. A second
// call takes a second member.
func (c *Client) Pool(ctx context.Context, name string, members []string, opts ...Option) (*Hold, error) {
	if len(members) == 0 {
		return nil, errorf(ErrInvalid, "a pool needs at least one member")
	}

	unique := slices.Compact(slices.Sorted(slices.Values(members)))
	return c.acquire(ctx, request{Name: &name, Members: unique}, opts)
}

// Member returns the member that [Client.Pool] has granted. It is empty for other locks, and after
// [Client.Resume].
func (h *Hold) Member() string { return h.grant.Member }

// nameAfterMember gives the hold of a pool the name of the mutex that was granted.
func (h *Hold) nameAfterMember(grant *response) error {
	// An agent that has ignored the members has locked the pool's name, which protects none of them.
	if grant.Member == "" {
		return errorf(errors.ErrUnsupported, "the grant names no member of the pool: upgrade the agent")
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	h.name += ":" + grant.Member
	return nil
}
