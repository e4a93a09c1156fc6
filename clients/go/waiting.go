package leasehold

// This file tells the agent which holds a long wait blocks. The agent finds the deadlocks.

import (
	"context"
	"slices"
	"time"
)

const (
	// reportDelay is how long a wait lasts before it is reported.
	reportDelay = time.Second
	// maxUnreportedTimeout is the longest timeout of a wait that is left to end by itself.
	maxUnreportedTimeout = 30 * time.Second
	// maxBlockedHolds is the agent's limit for one report.
	maxBlockedHolds = 64
)

// A blockedHold names a hold in a report. It is certain if it cannot be released before the wait ends.
type blockedHold struct {
	Name      string `json:"name"`
	Token     uint64 `json:"token,string"`
	IsCertain bool   `json:"certain"`
}

// reportWait must run on the caller's goroutine. An older agent rejects the request, which does no harm.
func (a *acquisition) reportWait(ctx context.Context, waiter *Hold) {
	report := waitingRequest(waiter.id, blockedHolds(ctx), isMainGoroutine(), a.isElection)

	waiter.conn.warnings.client.Store(a.client)
	waiter.conn.notify(report)
}

// blockedHolds returns the holds of a waiting goroutine. The holds of its own calls of Do are certainly
// blocked. A hold that only ctx shows is likely blocked, since its work may go on in another goroutine.
func blockedHolds(ctx context.Context) []blockedHold {
	holds := enclosingBlocks()
	certain := len(holds)
	for outer := enclosingContext(ctx); outer != nil; outer = enclosingContext(outer.Context) {
		holds = append(holds, outer.hold)
	}

	var seen []*Hold
	blocked := []blockedHold{}
	for index, hold := range holds {
		if hold.left() == 0 || slices.Contains(seen, hold) || len(seen) == maxBlockedHolds {
			continue
		}
		seen = append(seen, hold)
		blocked = append(blocked, blockedHold{hold.name, hold.Tokens()[hold.name], index < certain})
	}
	return blocked
}

// holdContextKey finds the innermost holdContext that a context is derived from.
type holdContextKey struct{}

func enclosingContext(ctx context.Context) *holdContext {
	outer, _ := ctx.Value(holdContextKey{}).(*holdContext)
	return outer
}
