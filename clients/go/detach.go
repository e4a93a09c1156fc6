package leasehold

import (
	"context"
	"errors"
	"strconv"
	"time"
)

const (
	minTTL = 400 * time.Millisecond
	maxTTL = 24 * time.Hour
	// The agent may wait this long for the store before its answer counts as overdue.
	detachDue = 5 * time.Second
	resumeDue = 20 * time.Second
)

var errCannotDetach = errorf(errors.ErrUnsupported, "detaching a lock needs an agent of 0.3.0 or later, and no fallback")

// Detach ends the hold, but keeps the lock for at least ttl (400 ms to 24 h), even if this process
// exits. It returns a ticket for [Client.Resume] in any process or language. The ticket contains no
// credentials, but anyone who has it can act as the holder.
//
// The hold's context is cancelled, and a later Release does nothing. Call Release after an error too:
// the hold goes on if ttl is invalid, if ctx was already done, or if detaching is unsupported, as it is
// with a fallback. Once the request is sent, Detach ignores ctx, and waits about 15 s at most. If it
// times out, the lock is released.
func (h *Hold) Detach(ctx context.Context, ttl time.Duration) (ticket string, err error) {
	if ttl < minTTL || ttl > maxTTL {
		return "", errorf(ErrInvalid, "invalid TTL %v for Detach: expected 400 ms to 24 h", ttl)
	}
	if !h.conn.greeting().CanDetach {
		return "", errCannotDetach
	}
	err = h.whileHeld(ctx, func(context.Context) (err error) {
		ticket, err = h.detach(ttl)
		return err
	})
	return ticket, err
}

// detach takes no context, since it cancels that of the hold, from which the caller's may be derived.
func (h *Hold) detach(ttl time.Duration) (string, error) {
	h.mu.Lock()
	wasHeld := h.state == held
	if wasHeld {
		h.isDetached = true
		h.finish(nil)
	}
	h.mu.Unlock()
	if !wasHeld {
		return "", h.Check()
	}
	body := aboutHold("detach", h.id, `,"ttl_ms":`+strconv.FormatInt(millis(ttl), 10))
	sent := now()
	reply := <-h.conn.request(h.conn.nextID(), body, sent+detachDue)
	if reply.err != nil && reply.Error == "" {
		// The agent may still detach the lock, but the caller gets no ticket.
		h.conn.endHold(h.id, aboutHold("release", h.id, ""))
	} else {
		h.conn.forget(h.id)
	}
	h.client.link.closeIfUnused()
	h.client.logWarnings(reply)
	if reply.Error == "lost" {
		h.lose(ReasonStore, reply.Message) // unless the agent has reported a reason
		h.report.end(sent, h.lost(), reply)
		return "", h.Check()
	}
	h.report.end(sent, nil, reply)
	return reply.Ticket, reply.err
}

// Resume takes over the lock that [Hold.Detach] has left, with its fencing token and its TTL. It
// returns a [*LostError] if the lock has expired or was released or revoked; a later holder is never
// affected. After [ErrUnavailable] or an error of ctx, the ticket stays valid for another Resume.
//
// Two processes can resume the same ticket, so a job that is delivered twice is not protected.
func (c *Client) Resume(ctx context.Context, ticket string) (*Hold, error) {
	if c.listener == nil {
		return c.resume(ctx, ticket)
	}
	hold, err := c.reported(ctx, &request{Ticket: &ticket}, false, func() (*Hold, error) { return c.resume(ctx, ticket) })
	if err == nil && hold.Check() != nil { // the listener may have blocked
		return nil, hold.Release()
	}
	return hold, err
}

func (c *Client) resume(ctx context.Context, ticket string) (*Hold, error) {
	if inBubble() {
		return holdOutside(ctx, func(ctx context.Context) (*Hold, error) { return c.resume(ctx, ticket) })
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	a := &acquisition{client: c, request: request{Do: "resume", Ticket: &ticket}, began: now()}
	body, err := a.request.encode()
	if err != nil {
		return nil, err
	}
	conn, err := c.connection()
	if err != nil {
		return nil, err
	}
	hold, sent := newHold(ctx, c, conn, &a.request), now()
	reply := a.wait(ctx, conn.request(hold.id, body, sent+resumeDue))
	if reply.err != nil {
		a.abandon(hold)
		return nil, resumeError(conn, reply)
	}
	c.noteStoreAnswer(reply)
	hold.mu.Lock()
	hold.name, hold.ttl, hold.minHold = reply.Name, fromMillis(reply.TTLMillis), fromMillis(reply.MinHoldMillis)
	hold.share = shareOf(reply.Permits, reply.Shared)
	hold.mu.Unlock()
	if hold, err := a.accept(ctx, hold, sent, reply); hold != nil || err != nil {
		return hold, err
	}
	return nil, &LostError{reply.Name, ReasonExpired, "it was lost before it could be used"}
}

func resumeError(conn *connection, reply *answer) error {
	hello := conn.greeting()
	switch {
	case reply.Error == "lost":
		return &LostError{"", ReasonStore, reply.Message}
	case reply.Error != "" && hello.Version > 0 && !hello.CanDetach:
		return errCannotDetach
	}
	return reply.err
}
