package leasehold

import (
	"context"
	"log/slog"
	"time"
)

// freeTimeout bounds the release of a lock whose agent has exited, including the start of the next.
const freeTimeout = 5 * time.Second

// Release frees the lock. It returns a [*LostError] if the lock was lost before, since the work may
// then have overlapped with another holder's. Later calls return the same result.
//
// Release takes no context, so it works after the caller's was cancelled. It waits about 10 s at most
// for the store. If the store does not confirm the release, Release logs a warning and returns nil: the
// lock has covered the work, and expires after its TTL.
func (h *Hold) Release() error {
	if inBubble() {
		return h.callOutside(h.Release)
	}
	h.releaseOnce.Do(func() {
		if loss := h.release(); loss != nil {
			h.releaseErr = loss
		}
		h.client.link.closeIfUnused()
	})
	return h.releaseErr
}

func (h *Hold) release() (loss *LostError) {
	h.mu.Lock()
	loss, isDetached, sent := h.loss, h.isDetached, now()
	wasHeld := sent < h.deadline
	// During an outage, the agent retries a cooldown until it is over or the lease expires.
	due := sent + min(h.minHold, h.ttl)
	h.finish(nil)
	h.mu.Unlock()
	if isDetached {
		return nil
	}
	var reply *answer
	if h.report != nil {
		defer func() { h.report.end(sent, loss, reply) }()
	}
	if loss != nil {
		h.conn.cancel(h.id)
		if loss.Reason == ReasonAgent {
			h.freeThroughNextAgent()
		}
		return loss
	}

	done := ""
	if h.finishesJob.Load() {
		done = `,"done":true`
	}
	reply = <-h.conn.request(h.conn.nextID(), aboutHold("release", h.id, done), due)
	h.conn.forget(h.id)
	if reply.isUnsent && wasHeld && h.freeThroughNextAgent() {
		return nil
	}
	h.logRelease(reply)
	// Without an answer, the clock says whether the lock covered the work.
	if reply.ForMillis > 0 || reply.err != nil && wasHeld {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if wasHeld {
		h.loseLocked(ReasonStore, "the store no longer had it at its release")
	} else {
		h.expireLocked()
	}
	return h.loss
}

func (h *Hold) logRelease(reply *answer) {
	h.client.logWarnings(reply)
	if log := h.client.log(); reply.err != nil {
		log.WarnContext(h.ctx.Context, "leasehold: the release was not confirmed, so the lock may stay until its TTL expires",
			"lock", h.name, "token", h.Token(), "error", reply.err)
	} else if reply.ForMillis > 0 && log.Enabled(h.ctx.Context, slog.LevelDebug) {
		log.DebugContext(h.ctx.Context, "leasehold: released", "lock", h.name, "token", h.Token())
	}
}

// freeThroughNextAgent releases a lock whose agent has hung up, and reports whether it did. The next
// agent does nothing unless the earlier one's process has exited.
//
// No release of this hold may have reached the earlier agent, which could have passed the claim on to
// another hold.
func (h *Hold) freeThroughNextAgent() bool {
	free := request{Do: "free", Instance: h.conn.greeting().Instance, Claims: h.grant.Claims, Worker: h.grant.Worker}
	if free.Instance == "" || !h.conn.hasHungUp.Load() {
		return false
	}
	if free.Claims == nil {
		free.Claims = map[string]string{h.name: h.grant.Claim}
	}
	h.mu.Lock()
	if left := millis(h.cooldownEnd - now()); left > 0 {
		free.MinHold = &left
	}
	h.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), freeTimeout)
	defer cancel()
	reply := h.client.ask(ctx, free, 1)
	h.client.log().DebugContext(h.ctx.Context, "leasehold: asked the next agent to release", "lock", h.name, "freed", reply.Freed, "error", reply.err)
	return reply.Freed
}
