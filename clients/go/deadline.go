package leasehold

import "time"

const (
	// grace is how long the one check after a pause of this process may take.
	grace = 200 * time.Millisecond
	// shortestInterval spaces the checks as a deadline that does not move comes closer.
	shortestInterval = 10 * time.Millisecond
)

// start begins a hold whose grant has arrived, and reports whether it has time left.
func (h *Hold) start(grant *answer, deadline, maxEnd time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	t := now()
	// A connection that ended before the hold was registered has not reported its loss.
	if h.state != waiting || deadline <= t || isClosed(h.conn.ended) {
		return false
	}
	h.grant, h.state, h.maxEnd = grant, held, maxEnd
	h.cooldownEnd = t + h.minHold
	h.setDeadline(deadline, t)
	return true
}

// setDeadline plans the next check from the time left, which may be far less than the TTL.
func (h *Hold) setDeadline(deadline, t time.Duration) {
	h.deadline = deadline
	h.checkAt = t + max((deadline-t)/3, shortestInterval)
	h.wakeAt(min(h.checkAt, deadline), t)
}

// wakeAt calls supervise at that time. A later sweep takes care of times that are far away.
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
	if h.state != held {
		return false
	}
	switch t := now(); {
	case t < h.deadline && t < h.checkAt:
		h.wakeAt(min(h.checkAt, h.deadline), t)
	case t < h.deadline:
		h.sendCheck(t)
		h.wakeAt(h.deadline, t)
	case h.graceOver != nil && t < h.graceEnd:
		h.wakeAt(h.graceEnd, t)
	case h.graceOver == nil && !h.isChecking && h.checkAt < h.deadline:
		// A pause kept this process from asking, and the agent has probably renewed the lock.
		h.graceOver, h.graceEnd = make(chan struct{}), t+grace
		h.sendCheck(t)
		h.wakeAt(h.graceEnd, t)
	default:
		h.expireLocked()
	}
	return h.state == held
}

func (h *Hold) sendCheck(sent time.Duration) {
	if !h.isChecking {
		h.isChecking = true
		deliver := func(reply *answer) { h.onCheck(sent, reply) }
		h.conn.send(h.conn.nextID(), aboutHold("check", h.id, ""), call{due: never, deliver: deliver})
	}
}

func (h *Hold) onCheck(sent time.Duration, reply *answer) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.state != held || reply.err != nil {
		return // a check that failed stays unanswered, so the hold expires at its deadline
	}
	h.isChecking = false
	// The deadline counts from the request, so a delayed answer cannot extend it. A delayed request
	// does not shorten it either, since the earlier promise still holds.
	t, deadline := now(), max(sent+fromMillis(reply.ForMillis), h.deadline)
	if reply.ForMillis == 0 || deadline <= t || t >= max(h.deadline, h.graceEnd) {
		h.expireLocked()
		return
	}
	h.endGrace()
	h.setDeadline(deadline, t)
}

func (h *Hold) endGrace() {
	if h.graceOver != nil {
		close(h.graceOver)
		h.graceOver, h.graceEnd = nil, 0
	}
}

func (h *Hold) expireLocked() {
	if max(h.deadline, now()) >= h.maxEnd {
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

func (h *Hold) loseLocked(reason Reason, why string) {
	if h.loss != nil {
		return
	}
	h.loss = &LostError{h.name, reason, why}
	wasHeld := h.state == held
	h.finish(h.loss)
	if wasHeld {
		// The work may still be running, so the lock is not released. The agent gives it up at the last
		// deadline that it has promised, in case Release is never called.
		h.conn.notify(aboutHold("check", h.id, `,"max_hold_ms":0`))
		h.conn.forget(h.id)
		// A blocked log must not delay the loss of another hold.
		go h.client.log().WarnContext(h.ctx.Context, "leasehold: lost", "lock", h.name, "token", h.Token(), "reason", string(reason), "why", why)
		if h.report != nil {
			go h.report.end(now(), h.loss, nil)
		}
	}
}

func (h *Hold) finish(cause error) {
	h.state = over
	h.ctx.cancel(cause)
	h.endGrace()
	if h.timer != nil {
		h.timer.Stop()
	}
}
