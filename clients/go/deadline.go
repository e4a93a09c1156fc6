package leasehold

// This file connects the lease of a hold, a state machine without I/O, to the clock, the timer and
// the agent. The agent renews the lock, and a check request fetches the new deadline. If this
// process was paused past the deadline, a short grace period allows for one late check. Instants
// are readings of now(), and so have the type time.Duration.

import "time"

// start begins a hold whose grant has arrived, and reports whether it has time left. From maxHoldAt
// on, an expiry is attributed to WithMaxHold.
func (h *Hold) start(grant *response, deadline, maxHoldAt time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()

	t := now()
	// A connection reports its end only to the holds that it has at that time. If it ended before
	// this one was registered, no loss was reported, so check for that here.
	if isClosed(h.conn.ended) || !h.lease.start(deadline, maxHoldAt, t) {
		return false
	}

	h.grant = grant
	h.cooldownEnd = t + h.minHold
	h.wakeAt(h.lease.nextTick(), t)
	return true
}

// wakeAt arranges a call of supervise at the time at; t is the current time. A time that is far
// away needs no timer yet, since the connection's sweep calls supervise before then. The caller has
// locked h.mu.
func (h *Hold) wakeAt(at, t time.Duration) {
	switch {
	case at-t > 2*sweepInterval:
	case h.timer == nil:
		h.timer = time.AfterFunc(at-t, func() { h.supervise() })
	default:
		h.timer.Reset(at - t)
	}
}

// supervise does what is due, and reports whether the hold goes on.
func (h *Hold) supervise() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.lease.state != held {
		return false
	}

	t := now()
	due, next := h.lease.tick(t)
	switch due {
	case actionExpire:
		h.expireLocked()
		return false
	case actionCheck:
		if h.lease.isInGrace() {
			h.graceOver = make(chan struct{}) // Check waits for this to be closed
		}
		h.sendCheck(t)
	}

	h.wakeAt(next, t)
	return true
}

// sendCheck sets no timeout: without a response, the hold expires at its deadline.
func (h *Hold) sendCheck(sent time.Duration) {
	deliver := func(reply *response) { h.onCheck(sent, reply) }
	h.conn.send(h.conn.nextID(), checkRequest(h.id), call{due: never, deliver: deliver})
}

func (h *Hold) onCheck(sent time.Duration, reply *response) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.lease.state != held || reply.err != nil {
		return // a check that failed stays pending, so the hold expires at its deadline
	}

	t := now()
	if !h.lease.confirm(sent, fromMillis(reply.ForMillis), t) {
		h.expireLocked()
		return
	}

	h.endGrace()
	h.wakeAt(h.lease.nextTick(), t)
}

func (h *Hold) endGrace() {
	if h.graceOver != nil {
		close(h.graceOver)
		h.graceOver = nil
	}
}

func (h *Hold) expireLocked() {
	if h.lease.hasReachedMaxHold(now()) {
		h.loseLocked(ReasonMaxHold, "its maximum hold time is over")
	} else {
		h.loseLocked(ReasonExpired, "no renewal was confirmed before its deadline")
	}
}

func (h *Hold) lose(reason Reason, why string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.loseLocked(reason, why)
}

func (h *Hold) lost() *LostError {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.loss
}

// loseLocked records the first loss. That may follow the release, whose response can reveal one.
func (h *Hold) loseLocked(reason Reason, why string) {
	if h.loss != nil {
		return
	}

	h.loss = &LostError{h.name, reason, why}
	wasHeld := h.lease.state == held
	h.finish(h.loss)

	if wasHeld {
		// The work may still be running, so the lock is not released. The agent gives it up at the last
		// deadline that it has promised, in case Release is never called.
		h.conn.notify(expireRequest(h.id))
		h.conn.forget(h.id)

		// A blocked log must not delay the loss of another hold.
		go h.client.log().WarnContext(h.ctx.Context, "leasehold: lost", "lock", h.name, "token", h.Token(), "reason", string(reason), "why", why)
		if h.report != nil {
			go h.report.end(now(), h.loss, nil)
		}
	}
}

// finish ends the lease and wakes everything that waits for the hold. The caller has locked h.mu.
func (h *Hold) finish(cause error) {
	h.lease.end()
	h.ctx.cancel(cause)
	h.endGrace()
	if h.timer != nil {
		h.timer.Stop()
	}
}
