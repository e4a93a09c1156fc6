package leasehold

import (
	"testing"
	"time"
)

// heldLease was granted at time zero. Its check is due at 10 s, and its deadline is at 30 s.
func heldLease() *lease {
	l := new(lease)
	l.start(30*time.Second, never, 0)
	return l
}

func wantTick(t *testing.T, l *lease, at time.Duration, want action, wantNext time.Duration) {
	t.Helper()
	if got, next := l.tick(at); got != want || next != wantNext {
		t.Fatalf("tick(%v) = %v, %v; want %v, %v", at, got, next, want, wantNext)
	}
}

func TestLeaseRejectsAStaleGrant(t *testing.T) {
	if new(lease).start(time.Second, never, time.Second) {
		t.Error("a grant without time left was accepted")
	}
}

func TestLeaseThatIsOverStaysOver(t *testing.T) {
	l := heldLease()

	l.end()

	if l.start(time.Hour, never, 0) || l.left(0) != 0 {
		t.Errorf("the lease is held again: %+v", l)
	}
}

func TestLeaseChecksOnceAndExpiresWithoutAResponse(t *testing.T) {
	l := heldLease()

	wantTick(t, l, 9*time.Second, actionWait, 10*time.Second)
	wantTick(t, l, 10*time.Second, actionCheck, 30*time.Second)
	wantTick(t, l, 29*time.Second, actionWait, 30*time.Second)
	wantTick(t, l, 30*time.Second, actionExpire, never)
}

func TestLeaseGetsOneGracePeriodAfterAPause(t *testing.T) {
	l := heldLease()
	graceEnd := time.Minute + graceTimeout

	wantTick(t, l, time.Minute, actionCheck, graceEnd)
	if left := l.left(time.Minute); left != 0 {
		t.Errorf("%v are left in the grace period", left)
	}
	wantTick(t, l, graceEnd-1, actionWait, graceEnd)
	wantTick(t, l, graceEnd, actionExpire, never)
}

func TestLeaseAppliesTheResponseToACheck(t *testing.T) {
	const s = time.Second
	const expired = 0

	for name, c := range map[string]struct{ sent, validFor, received, wantLeft time.Duration }{
		"counts from the request": {10 * s, 30 * s, 15 * s, 25 * s},
		"never shortens":          {10 * s, 1 * s, 15 * s, 15 * s},
		"no longer held":          {10 * s, 0, 15 * s, expired},
		"at the deadline":         {10 * s, 30 * s, 30 * s, expired},
		"in the grace period":     {60 * s, 30 * s, 60 * s, 30 * s},
		"after the grace period":  {60 * s, 30 * s, 61 * s, expired},
	} {
		l := heldLease()
		l.tick(c.sent)

		if !l.confirm(c.sent, c.validFor, c.received) {
			l.end()
		}

		if l.left(c.received) != c.wantLeft || l.isInGrace() {
			t.Errorf("%s: got %+v, want %v left", name, l, c.wantLeft)
		}
	}
}

func TestLeaseTellsMaxHoldFromOtherExpiries(t *testing.T) {
	limited := new(lease)
	limited.start(time.Second, time.Second, 0)

	if !limited.hasReachedMaxHold(time.Second) || heldLease().hasReachedMaxHold(time.Hour) {
		t.Error("only the lease with a limit should have reached it")
	}
}
