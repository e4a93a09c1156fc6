package leasehold

import (
	"os"
	"time"
)

// On a busy machine, the agent may need longer than users would wait.
func init() { causeTimeout = 30 * time.Second }

// WasInitializedOnMainGoroutine is what a wait in main or in an init function reports. Tests run on others.
var WasInitializedOnMainGoroutine = isMainGoroutine()

// OwnAgent returns the agent that the client has started last.
func (c *Client) OwnAgent() *os.Process {
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	if c.link.conn == nil {
		return nil
	}
	return c.link.conn.transport.process
}

// TimeOutCalls ends each wait for a response as if it were long overdue, and reports whether any was open.
func (c *Client) TimeOutCalls() bool {
	conn := c.link.conn
	conn.mu.Lock()
	for id, pending := range conn.calls {
		pending.overdue = overdueSweeps
		conn.calls[id] = pending
	}
	isAnyOpen := len(conn.calls) > 0
	conn.mu.Unlock()
	conn.expireCalls()
	return isAnyOpen
}

// SkipToDeadline has the effect of a suspend, after which the clock has moved on but no timer has.
func (h *Hold) SkipToDeadline() {
	h.mu.Lock()
	defer h.mu.Unlock()
	skip := h.lease.deadline - now()
	h.lease.deadline = h.lease.deadline - skip
	h.lease.checkAt = h.lease.checkAt - skip
}

// StandStill keeps the hold from sending checks, as a debugger would, until resume is called.
func (h *Hold) StandStill() (resume func()) {
	h.mu.Lock()
	return h.mu.Unlock
}
