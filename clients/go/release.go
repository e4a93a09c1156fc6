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
	// Under testing/synctest, the release must run outside of the test's bubble; see synctest.go.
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
	loss = h.loss
	endedByDetach := h.endedByDetach
	sent := now()
	wasHeld := sent < h.lease.deadline
	// With WithMinHold, the release starts a cooldown. During an outage, the agent retries that
	// until the cooldown is over or the lease expires, so its response is due that much later.
	due := sent + min(h.minHold, h.ttl)
	h.finish(nil)
	h.mu.Unlock()

	if endedByDetach {
		return nil
	}

	var reply *response
	if h.report != nil {
		defer func() { h.report.end(sent, loss, reply) }()
	}

	// No response can undo a loss, so this release does not wait for one.
	if loss != nil {
		h.conn.cancel(h.id)
		if loss.Reason == ReasonAgent {
			h.freeThroughNextAgent()
		}
		return loss
	}

	var body []byte
	if h.finishesJob.Load() {
		body = finishJobRequest(h.id)
	} else {
		body = releaseRequest(h.id)
	}
	reply = <-h.conn.request(h.conn.nextID(), body, due)
	h.conn.forget(h.id)
	// The agent was gone before it could get the release, and the work ended in time. If the next
	// agent frees the lock, there is no loss to report.
	if reply.isUnsent && wasHeld && h.freeThroughNextAgent() {
		return nil
	}
	h.logRelease(reply)

	// ForMillis is the time that the hold had left at its release, and zero if it was lost. After
	// an error, the last known deadline says whether the lock covered the work.
	hasCoveredWork := reply.ForMillis > 0 || (reply.err != nil && wasHeld)
	if hasCoveredWork {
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

func (h *Hold) logRelease(reply *response) {
	h.client.logWarnings(reply)
	if log := h.client.log(); reply.err != nil {
		log.WarnContext(h.ctx.Context, "leasehold: the release was not confirmed, so the lock may stay until its TTL expires",
			"lock", h.name, "token", h.Token(), "error", reply.err)
	} else if reply.ForMillis > 0 && log.Enabled(h.ctx.Context, slog.LevelDebug) {
		log.DebugContext(h.ctx.Context, "leasehold: released", "lock", h.name, "token", h.Token())
	}
}

// Call it only if no release of this hold can have reached the earlier agent. After a release, that
// agent may have passed the claim on to another hold, whose lock this would free.
func (h *Hold) freeThroughNextAgent() bool {
	instance := h.conn.helloResponse().Instance
	if instance == "" || !h.conn.hasHungUp.Load() {
		return false
	}

	claims := h.grant.Claims
	if claims == nil {
		claims = map[string]string{h.name: h.grant.Claim}
	}
	h.mu.Lock()
	cooldown := h.cooldownEnd - now()
	h.mu.Unlock()
	free := freeRequest(instance, claims, h.grant.Worker, cooldown)

	ctx, cancel := context.WithTimeout(context.Background(), freeTimeout)
	defer cancel()
	reply := h.client.roundTrip(ctx, free, 1)
	h.client.log().DebugContext(h.ctx.Context, "leasehold: asked the next agent to release", "lock", h.name, "freed", reply.Freed, "error", reply.err)
	return reply.Freed
}
