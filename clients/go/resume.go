package leasehold

import (
	"context"
	"errors"
	"time"
)

// resumeTimeout is how long the response to a resume may take, beyond the caller's own timeout.
const resumeTimeout = 20 * time.Second

// Resume takes over the lock that [Hold.Detach] has left, with its TTL and a larger token. It does
// not wait: it returns [ErrBusy] if another worker has the ticket, and a [*LostError] if the lock has
// expired or was released or revoked. A later holder is never affected. After any other error, the
// ticket stays valid for another Resume.
func (c *Client) Resume(ctx context.Context, ticket string) (*Hold, error) {
	return c.resume(ctx, ticket, nil)
}

// DoResumed calls [Client.Resume] and then [Hold.Do]. It takes two options: [WithKeepOnFailure], and
// [WithTimeout] to wait for another worker or for a store that is down.
func (c *Client) DoResumed(ctx context.Context, ticket string, work func(context.Context, *Hold) error, opts ...Option) error {
	hold, err := c.resume(ctx, ticket, opts)
	if err != nil {
		return err
	}
	return hold.Do(ctx, work)
}

func (c *Client) resume(ctx context.Context, ticket string, opts []Option) (*Hold, error) {
	a := &acquisition{client: c, request: resumeRequest(ticket)}
	for _, opt := range opts {
		opt(a)
	}
	if a.invalid != nil {
		return nil, a.invalid
	}
	if c.listener == nil {
		return a.take(ctx)
	}

	hold, err := c.reported(ctx, &a.request, a.timeout == 0, func() (*Hold, error) { return a.take(ctx) })
	if err == nil && hold.Check() != nil { // the listener may have blocked
		return nil, hold.Release()
	}
	return hold, err
}

func (a *acquisition) resume(ctx context.Context) (*Hold, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}

	a.began = now()
	a.timeout = min(a.timeout, maxDuration) // the agent takes no unlimited wait for a resume
	if wait := millis(a.timeout); wait > 0 {
		a.request.Wait = &wait
	}
	body, err := a.request.encode()
	if err != nil {
		return nil, err
	}
	conn, err := a.client.connection(ctx)
	if err != nil {
		return nil, err
	}

	hold := newHold(ctx, a.client, conn, &a.request)
	sent := now()
	hold.finishesJob.Store(a.request.KeepOnFailure)
	reply := a.wait(ctx, hold, conn.request(hold.id, body, sent+a.timeout+resumeTimeout))
	// Busy decides, since the agent may send an error beside it.
	if reply.err != nil && !reply.Busy {
		a.abandon(hold)
		return nil, resumeError(reply)
	}

	a.client.noteStoreResponse(reply)
	if reply.Busy {
		conn.forget(hold.id)
		return nil, errorf(ErrBusy, "another worker has resumed this ticket")
	}

	// A ticket is opaque, so only the response says which lock this is.
	hold.mu.Lock()
	hold.name = reply.Name
	hold.ttl = fromMillis(reply.TTLMillis)
	hold.minHold = fromMillis(reply.MinHoldMillis)
	hold.share = shareOf(reply.Permits, reply.Shared)
	hold.mu.Unlock()

	// accept returns neither a hold nor an error for a grant that has expired. An acquire would
	// queue again, but a resume cannot.
	if hold, err := a.accept(ctx, hold, sent, reply); hold != nil || err != nil {
		return hold, err
	}
	return nil, &LostError{reply.Name, ReasonExpired, "it was lost before it could be used"}
}

func resumeError(reply *response) error {
	switch {
	case reply.Error == "lost":
		return &LostError{"", ReasonStore, reply.Message}
	case reply.Code == codeUnknownField:
		return errorf(errors.ErrUnsupported, "DoResumed takes only WithTimeout and WithKeepOnFailure")
	}
	return reply.err
}
