package leasehold

import (
	"context"
	"errors"
	"fmt"
)

// The kinds of error, for [errors.Is]. A request that the store or the agent cannot perform matches
// [errors.ErrUnsupported].
var (
	// ErrBusy means that the lock was held until the end of the wait.
	ErrBusy = errors.New("leasehold: the lock is busy")
	// ErrDeadlock means that the wait was part of a cycle, and was chosen to end it. The message names
	// each lock and holder. Release the locks that you hold before you retry. It does not match ErrBusy.
	ErrDeadlock = errors.New("leasehold: deadlock")
	// ErrLost means that the lock is no longer certain to be held. [LostError] has the reason.
	ErrLost = errors.New("leasehold: the lock is lost")
	// ErrStale means that a fence rejected the hold, since a newer holder has written. Such an error
	// also matches ErrLost.
	ErrStale = errors.New("leasehold: a newer holder has written")
	// ErrUnavailable means that the store or the agent does not respond.
	ErrUnavailable = errors.New("leasehold: the store or the agent is unavailable")
	// ErrInvalid means that a name, an option or the URL is wrong.
	ErrInvalid = errors.New("leasehold: invalid request")
	// ErrPermission means that the store or the agent rejects this user.
	ErrPermission = errors.New("leasehold: permission denied")
	// ErrClosed means that [Client.Close] was called.
	ErrClosed = errors.New("leasehold: the client is closed")
)

// A Reason says why a lock is no longer held. A newer agent may report more values than these.
type Reason string

// The reasons for a loss.
const (
	ReasonExpired  Reason = "expired"  // No renewal was confirmed before the deadline.
	ReasonRevoked  Reason = "revoked"  // An operator force-released the lock.
	ReasonStore    Reason = "store"    // The store no longer has the lock, as after a flush or a failover.
	ReasonMaxHold  Reason = "max_hold" // The limit of WithMaxHold was reached.
	ReasonSilence  Reason = "silence"  // The limit of WithSilence was reached.
	ReasonStopped  Reason = "stopped"  // This process was stopped for longer than the TTL.
	ReasonAgent    Reason = "agent"    // The agent exited.
	ReasonReleased Reason = "released" // The hold was used after its release.
	ReasonStale    Reason = "stale"    // A fence rejected the hold.
	ReasonOther    Reason = "other"    // The agent no longer has the hold, and gave no reason.
)

// A LostError reports that a lock is no longer held. It matches [ErrLost].
type LostError struct {
	Name   string // empty if [Client.Resume] found the lock lost
	Reason Reason
	why    string
}

func (e *LostError) Error() string {
	if e.Name == "" {
		return "leasehold: " + e.why
	}
	return fmt.Sprintf("leasehold: the lock %q is no longer held: %s", e.Name, e.why)
}

// Unwrap returns [ErrLost].
func (e *LostError) Unwrap() error { return ErrLost }

// Is reports whether target is [ErrStale] and a fence has rejected the hold.
func (e *LostError) Is(target error) bool { return target == ErrStale && e.Reason == ReasonStale }

// A kindError matches its kind without repeating the kind's text.
type kindError struct {
	kind error
	text string
}

func (e *kindError) Error() string { return "leasehold: " + e.text }
func (e *kindError) Unwrap() error { return e.kind }

func errorf(kind error, format string, args ...any) error {
	return &kindError{kind, fmt.Sprintf(format, args...)}
}

// contextError returns the error of a request that was still pending when ctx was done.
func contextError(ctx context.Context) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("%w: %w", errorf(ErrUnavailable, "the store or the agent did not answer in time"), ctx.Err())
	}
	return ctx.Err()
}
