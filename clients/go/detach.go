package leasehold

import (
	"context"
	"errors"
	"time"
)

const (
	minTTL = 400 * time.Millisecond
	maxTTL = 24 * time.Hour
	// detachTimeout is when the response to a detach is due. The connection waits 10 s longer,
	// which makes the 15 s of Detach.
	detachTimeout = 5 * time.Second
)

// Detach ends the hold, but keeps the lock for at least ttl (400 ms to 24 h), even if this process
// exits. It returns a ticket for [Client.Resume] in any process or language. The ticket contains no
// credentials, but anyone who has it can act as the holder.
//
// [Hold.Context] is cancelled, but not the context of [Hold.Do], which can still enqueue the ticket.
// A later Release does nothing. Call Release after an error too:
// the hold goes on if ttl is invalid, if ctx was already done, or if detaching is unsupported, as it is
// with a fallback. Once the request is sent, Detach ignores ctx, and waits about 15 s at most. If it
// times out, the lock is released.
func (h *Hold) Detach(ctx context.Context, ttl time.Duration) (ticket string, err error) {
	if ttl < minTTL || ttl > maxTTL {
		return "", errorf(ErrInvalid, "invalid TTL %v for Detach: expected 400 ms to 24 h", ttl)
	}
	if !h.conn.helloResponse().CanDetach {
		return "", errorf(errors.ErrUnsupported, "a lock cannot be detached with a fallback")
	}

	err = h.whileHeld(ctx, func(context.Context) (err error) {
		ticket, err = h.detach(ttl)
		return err
	})
	return ticket, err
}

// detach has two steps. It first ends the hold locally (endedByDetach), so that no Release can free
// the lock from then on. It then asks the agent for the ticket, which may fail (ticketReturned).
//
// It takes no context, since it cancels that of the hold, from which the caller's may be derived.
func (h *Hold) detach(ttl time.Duration) (string, error) {
	h.detaching.Lock()
	defer h.detaching.Unlock()

	h.mu.Lock()
	wasHeld := h.lease.state == held
	if wasHeld {
		h.endedByDetach = true
		h.finish(nil)
	}
	h.mu.Unlock()
	if !wasHeld {
		return "", h.Check()
	}

	body := detachRequest(h.id, ttl)
	sent := now()
	reply := <-h.conn.request(h.conn.nextID(), body, sent+detachTimeout)
	h.ticketReturned = reply.err == nil

	// A refusal by the agent sets reply.Error too. A timeout or a broken connection does not.
	hasNoResponse := reply.err != nil && reply.Error == ""
	if hasNoResponse {
		// The agent may still detach the lock, but the caller gets no ticket.
		h.conn.endHold(h.id, releaseRequest(h.id))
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

// awaitTicket waits for a Detach in progress, and reports whether one has returned a ticket.
func (h *Hold) awaitTicket() bool {
	h.detaching.Lock()
	defer h.detaching.Unlock()
	return h.ticketReturned
}
