package leasehold

import "time"

const (
	// graceTimeout is how long the one check after a pause of this process may take.
	graceTimeout = 200 * time.Millisecond
	// minCheckInterval limits the rate of checks. Each comes after a third of the time left, so
	// they would get ever more frequent if the deadline is not extended.
	minCheckInterval = 10 * time.Millisecond
)

type state int

const (
	waiting state = iota
	held
	over // released, detached or lost, which is final
)

// A lease is the state machine of one hold. It does no I/O, reads no clock and has no mutex: its
// [Hold] passes in the time t, and acts on the results.
//
//	                 tick, confirm
//	                    ┌────┐
//	                    ▼    │
//	waiting ── start ─▶ held ┴── end ─▶ over
//	   └───────────── end ──────────────▲
//
// The agent renews the lock, and a held lease learns the new deadline from a check. If a pause of this
// process has prevented that check until after the deadline, a grace period allows for one late check.
// The lease has no time left meanwhile.
type lease struct {
	state state
	// deadline is the time until which the lock is certain to be held.
	deadline time.Duration
	// checkAt is when the next check is due.
	checkAt time.Duration
	// isChecking is true from a check until its confirmation. A check that fails is not retried.
	isChecking bool
	// graceEnd is the end of the grace period, or zero outside of one.
	graceEnd time.Duration
	// maxHoldAt is the time from which an expiry has the reason ReasonMaxHold.
	maxHoldAt time.Duration
}

// An action is what a hold must do after a tick.
type action int

const (
	actionWait action = iota
	actionCheck
	actionExpire
)

// start applies a grant, and reports whether it is usable.
func (l *lease) start(deadline, maxHoldAt, t time.Duration) bool {
	if l.state != waiting || deadline <= t {
		return false
	}

	l.state = held
	l.maxHoldAt = maxHoldAt
	l.setDeadline(deadline, t)
	return true
}

// tick returns what is due for a held lease and, unless it has expired, when to tick again.
func (l *lease) tick(t time.Duration) (due action, next time.Duration) {
	// Once the deadline has passed, this means that a check was planned before it, but never sent.
	hasMissedCheck := !l.isChecking && l.checkAt < l.deadline

	switch {
	case t < l.nextTick():
		return actionWait, l.nextTick()

	case t < l.deadline && l.isChecking:
		return actionWait, l.deadline

	case t < l.deadline:
		l.isChecking = true
		return actionCheck, l.deadline

	case l.isInGrace() && t < l.graceEnd:
		return actionWait, l.graceEnd

	case !l.isInGrace() && hasMissedCheck:
		// This process was paused, and the agent has probably renewed the lock meanwhile.
		l.graceEnd = t + graceTimeout
		l.isChecking = true
		return actionCheck, l.graceEnd
	}
	return actionExpire, never
}

// confirm applies the response to a check of a held lease. It returns false if the lease has expired.
func (l *lease) confirm(sent, validFor, t time.Duration) bool {
	l.isChecking = false

	// The deadline counts from the request, so a delayed response cannot extend it. A delayed request
	// does not shorten it either, since the earlier confirmation still holds.
	deadline := max(sent+validFor, l.deadline)
	isTooLate := t >= max(l.deadline, l.graceEnd)
	if validFor == 0 || deadline <= t || isTooLate {
		return false
	}

	l.graceEnd = 0
	l.setDeadline(deadline, t)
	return true
}

// setDeadline plans the next check from the time left, which may be far less than the TTL.
func (l *lease) setDeadline(deadline, t time.Duration) {
	l.deadline = deadline
	l.checkAt = t + max((deadline-t)/3, minCheckInterval)
}

// end keeps the deadline, from which a release learns whether the lock has covered the work.
func (l *lease) end() {
	l.state = over
	l.graceEnd = 0
}

// left returns how long the lock is certain to be held.
func (l *lease) left(t time.Duration) time.Duration {
	if l.state != held {
		return 0
	}
	return max(l.deadline-t, 0)
}

// nextTick returns when the first tick after a start or a confirmation is due.
func (l *lease) nextTick() time.Duration { return min(l.checkAt, l.deadline) }

func (l *lease) isInGrace() bool { return l.graceEnd != 0 }

func (l *lease) hasReachedMaxHold(t time.Duration) bool { return max(l.deadline, t) >= l.maxHoldAt }
