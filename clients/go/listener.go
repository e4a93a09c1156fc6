package leasehold

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"
)

// A Listener observes all locks of a client; see [WithListener]. The module
// github.com/OWNER/leasehold/clients/go/otelleasehold has one for OpenTelemetry.
//
// Each attempt ends in OnAcquired or OnFailed, and each hold in OnEnded. The methods must be safe for
// concurrent use, must return quickly, and must not call the hold. A panic is logged and ignored.
type Listener interface {
	// OnAttempt gets the caller's context. Its result is [Attempt.Data] in the later events.
	OnAttempt(ctx context.Context, attempt Attempt) any
	OnAcquired(attempt Attempt)
	OnFailed(attempt Attempt)
	OnEnded(attempt Attempt)
	// WorkContext returns ctx with the values that [Hold.Context] and the work of [Hold.Do] should see.
	// It gets the attempt as it was at the grant, and may be called after OnEnded.
	WorkContext(ctx context.Context, attempt Attempt) context.Context
}

// An Attempt describes one acquire or [Client.Resume], and the hold that it becomes.
type Attempt struct {
	// Names must not be modified. For Resume, Names and Kind are empty until the grant. For a pool,
	// Names has the pool's name until the grant, and then the full name of each member.
	Names []string
	// Kind is "mutex", "semaphore", "read" or "write".
	Kind string
	// Token is the fencing token of the first lock, from the grant on.
	Token uint64
	// Outcome is "granted" or the cause of a failure: "held" (busy, without waiting), "timeout",
	// "cancelled", "unavailable", "config", "permission", "unsupported", "lost", "deadlock" or
	// "other". In OnEnded, it is "released", "lost" or "detached".
	Outcome string
	// Reason is set if the hold was lost.
	Reason Reason
	// WaitTime lasts until the grant or the failure, and HoldTime from the grant to the end of the hold.
	WaitTime, HoldTime time.Duration
	// ReleaseTime is how long the release took. It is zero unless the store has confirmed it.
	ReleaseTime time.Duration
	Data        any
}

// A report passes the events of one attempt to a listener.
type report struct {
	listener  Listener
	log       *slog.Logger
	attempt   Attempt // constant from the grant on
	grantedAt time.Duration
	endOnce   sync.Once
}

// reported calls take, and reports the attempt.
func (c *Client) reported(ctx context.Context, req *request, isNonBlocking bool, take func() (*Hold, error)) (*Hold, error) {
	r := &report{listener: c.listener, log: c.log()}
	began := now()
	if req.Ticket == nil {
		r.attempt.Names = req.names()
		r.attempt.Kind = kindOf(req.Permits != nil, req.Shared)
	}
	r.guard(func() { r.attempt.Data = r.listener.OnAttempt(ctx, r.attempt) })

	hold, err := take()
	r.grantedAt = now()
	r.attempt.WaitTime = r.grantedAt - began
	if err != nil {
		r.attempt.Outcome = causeOf(err, isNonBlocking)
		r.guard(func() { r.listener.OnFailed(r.attempt) })
		return nil, err
	}

	// A resume learns its names and kind only from the grant.
	if grant := hold.grant; req.Ticket != nil {
		r.attempt.Names = grant.Names
		r.attempt.Kind = kindOf(grant.Permits != nil, grant.Shared)
		if grant.Names == nil {
			r.attempt.Names = []string{grant.Name}
		}
	}
	if req.Members != nil {
		r.attempt.Names = grantedNames(req, hold.grant)
	}
	r.attempt.Outcome = "granted"
	r.attempt.Token = hold.Token()
	r.guard(func() { r.listener.OnAcquired(r.attempt) })
	hold.userCtx.values = r.workValues(ctx)

	// The hold gets the report only now, so that OnEnded cannot precede OnAcquired.
	hold.mu.Lock()
	hold.report = r
	loss := hold.loss
	hold.mu.Unlock()
	if loss != nil {
		r.end(now(), loss, nil)
	}
	return hold, nil
}

func kindOf(hasPermits bool, shared *bool) string {
	switch {
	case hasPermits:
		return "semaphore"
	case shared == nil:
		return "mutex"
	case *shared:
		return "read"
	}
	return "write"
}

func causeOf(err error, isNonBlocking bool) string {
	switch {
	case errors.Is(err, ErrBusy) && isNonBlocking:
		return "held"
	case errors.Is(err, ErrUnavailable):
		return "unavailable"
	case errors.Is(err, ErrBusy), errors.Is(err, context.DeadlineExceeded):
		return "timeout"
	case errors.Is(err, context.Canceled), errors.Is(err, ErrClosed):
		return "cancelled"
	case errors.Is(err, ErrInvalid):
		return "config"
	case errors.Is(err, ErrPermission):
		return "permission"
	case errors.Is(err, errors.ErrUnsupported):
		return "unsupported"
	case errors.Is(err, ErrDeadlock):
		return "deadlock"
	case errors.Is(err, ErrLost):
		return "lost"
	}
	return "other"
}

// workValues takes only values from the listener, which therefore cannot hide a loss from the work.
func (r *report) workValues(ctx context.Context) (values context.Context) {
	r.guard(func() { values = context.WithoutCancel(r.listener.WorkContext(ctx, r.attempt)) })
	return values
}

// end reports the end of the hold at the given time, with any response to its release or detach. A later
// call waits for the first, so that the event is delivered when Release returns. r may be nil.
func (r *report) end(at time.Duration, loss *LostError, reply *response) {
	if r == nil {
		return
	}

	r.endOnce.Do(func() {
		attempt := r.attempt
		attempt.Outcome = "released"
		attempt.HoldTime = max(at-r.grantedAt, 0)
		switch {
		case reply != nil && reply.Ticket != "":
			attempt.Outcome = "detached"
		case loss != nil:
			attempt.Outcome = "lost"
			attempt.Reason = loss.Reason
		case reply != nil && reply.ForMillis > 0 && len(reply.Warnings) == 0:
			// Zero means unconfirmed, but the coarse clock of Windows may measure zero.
			attempt.ReleaseTime = max(now()-at, 1)
		}
		r.guard(func() { r.listener.OnEnded(attempt) })
	})
}

func (r *report) guard(event func()) {
	defer func() {
		if value := recover(); value != nil {
			r.log.Error("leasehold: the listener panicked", "panic", value)
		}
	}()
	event()
}
