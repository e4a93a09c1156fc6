package leasehold

// This file waits for a lock. An acquisition sends acquire requests, called attempts, until one
// yields a usable hold, the timeout is over, or an error is final. A grant is stale if it has
// expired before the caller could get it. Instants are readings of now(), and so have the type
// time.Duration.
//
// The due time of a request is not its timeout: the connection waits 10 s longer for the response.
// "Bubble" means a test under testing/synctest; see synctest.go.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"
)

const (
	// firstContactTimeout bounds a wait without a timeout for a store that has never responded. Its URL is
	// probably wrong, and an error is more useful than a process that hangs.
	firstContactTimeout = 10 * time.Second
	// firstConnectTimeout is how long the agent's first attempt to connect may take, whatever the timeout.
	firstConnectTimeout = 2 * time.Second
	// minTimeLeft is the time that a grant must have left, or it is checked before the caller gets it.
	minTimeLeft = 50 * time.Millisecond
	// maxStaleGrants is how many grants may expire unused, as with a WithMaxHold of a nanosecond.
	maxStaleGrants = 10
	// maxAttempts is how many agents a request tries if it cannot wait for one to recover.
	maxAttempts = 3
)

// causeTimeout is how long the agent gets, after a context's deadline, to say "busy" or "unavailable".
var causeTimeout = 100 * time.Millisecond

// An acquisition is one wait for a lock. It survives stale grants and restarts of the agent.
type acquisition struct {
	client  *Client
	request request
	timeout time.Duration
	// invalid is the error of an option, which has no other way to return one.
	invalid error
	// isElection is true for a candidate, which is meant to wait for long.
	isElection bool

	// began and until are the start and the deadline of the whole wait, across all attempts.
	began, until time.Duration
	// endsWithContext is true if until is the context's deadline.
	endsWithContext bool
	// failures counts the agents that failed, and stale the grants that expired unused.
	failures, stale int
}

func (c *Client) acquire(ctx context.Context, target request, opts []Option) (*Hold, error) {
	a := &acquisition{client: c, request: acquireRequest(target, c.label), timeout: never}
	for _, opt := range c.defaults {
		opt(a)
	}
	for _, opt := range opts {
		opt(a)
	}

	if permits, ok := a.request.Permits.([]int); ok && (permits[0] < 1 || permits[0] > permits[1]) {
		a.invalid = errorf(ErrInvalid, "cannot take %d permits of a semaphore with a capacity of %d", permits[0], permits[1])
	}
	if a.invalid != nil {
		return nil, a.invalid
	}

	if c.listener != nil {
		return a.takeReported(ctx)
	}
	return a.take(ctx)
}

// takeReported is take with events for the listener. A slow listener may outlast the grant. The
// wait then starts again, unless its timeout is over.
func (a *acquisition) takeReported(ctx context.Context) (*Hold, error) {
	for {
		hold, err := a.client.reported(ctx, &a.request, a.timeout == 0, func() (*Hold, error) { return a.take(ctx) })
		if err != nil || hold.Check() == nil {
			return hold, err
		}
		if inBubble() { // under testing/synctest, the timeout counts fake time, which another attempt cannot continue
			return nil, hold.Release()
		}

		// The first call frees the lock without its cooldown. The second returns the loss, and waits
		// until the listener has seen OnEnded.
		a.release(hold)
		loss := hold.Release()
		if err := ctx.Err(); err != nil {
			return nil, err
		}

		a.stale++
		if a.stale >= maxStaleGrants || now() >= a.until {
			return nil, loss
		}
	}
}

func (a *acquisition) take(ctx context.Context) (*Hold, error) {
	if inBubble() {
		return a.acquireInBubble(ctx)
	}
	return a.run(ctx)
}

func (a *acquisition) run(ctx context.Context) (*Hold, error) {
	if a.request.Ticket != nil {
		return a.resume(ctx)
	}

	if a.stale == 0 { // a retry after a stale grant keeps the first deadline
		a.began = now()
		a.until = min(a.began+a.timeout, never)
	}
	if deadline, ok := ctx.Deadline(); ok {
		if until := now() + min(time.Until(deadline), maxDuration); until < a.until {
			a.until = until
			a.endsWithContext = true
		}
	}

	for {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if hold, err := a.attempt(ctx); err != nil {
			return nil, a.withDeadline(err)
		} else if hold != nil {
			return hold, nil
		}
	}
}

// attempt sends one request. It returns neither a hold nor an error if another should follow.
func (a *acquisition) attempt(ctx context.Context) (*Hold, error) {
	sent := now()
	if a.until != never {
		wait := millis(a.until - sent)
		a.request.Wait = &wait
	}
	body, err := a.request.encode()
	if err != nil {
		return nil, err
	}

	conn, err := a.client.connection(ctx)
	if err != nil {
		return nil, a.backOff(ctx, err, false)
	}

	// The hold is registered first, since its loss may follow the grant at once.
	hold := newHold(ctx, a.client, conn, &a.request)
	isUnderRun := a.request.MainThread != nil
	a.request.MainThread = nil
	reply := a.wait(ctx, hold, conn.request(hold.id, body, max(a.until, sent+firstConnectTimeout)))
	if isUnderRun {
		conn.warnings.flush() // a program that skips its work may exit at once
	}

	if reply.Code == codeUnderRun && !isUnderRun {
		// The run waits for this process, which waits for this call only on its main goroutine.
		conn.forget(hold.id)
		conn.warnings.client.Store(a.client)
		a.request.MainThread = new(isMainGoroutine())
		return nil, nil
	}
	if reply.err != nil {
		a.abandon(hold)
		return nil, a.prepareRetry(ctx, conn, sent, reply)
	}

	a.client.noteStoreResponse(reply)
	if reply.Busy {
		conn.forget(hold.id)
		return nil, a.busy(reply)
	}

	if a.request.Members != nil {
		if err := hold.nameAfterMember(&a.request, reply); err != nil {
			a.release(hold)
			return nil, err
		}
	}
	return a.accept(ctx, hold, sent, reply)
}

// prepareRetry returns the error of a failed attempt, or nil if another attempt should follow.
func (a *acquisition) prepareRetry(ctx context.Context, conn *connection, sent time.Duration, reply *response) error {
	if reply.isDisconnect {
		hasResponded := conn.lines.Load() > 0
		return a.backOff(ctx, reply.err, hasResponded)
	}

	if reply.Code == codeUnknownField && a.request.Members != nil {
		return errorf(errors.ErrUnsupported, "the agent is older than this client: upgrade the agent (%s)", reply.Message)
	}

	// The grant was lost before the agent could report it.
	if reply.Error == "lost" {
		a.stale++
		if a.stale < maxStaleGrants {
			return nil
		}
	}

	// A timeout shorter than a round trip to the store looks like an outage to the agent. So try
	// once more. With the timeout over, that attempt is non-blocking, and the agent then waits for
	// the store's response. In an overloaded client, it would wait far beyond the timeout.
	hasShortTimeout := !a.endsWithContext && a.until-a.began < time.Second
	timedOutInFlight := sent < a.until && now() >= a.until
	if reply.Error == "unavailable" && hasShortTimeout && timedOutInFlight && !reply.Overloaded {
		return nil
	}

	return reply.err
}

// wait returns the response to an acquire or a resume, or a stand-in with the error that ended the wait.
func (a *acquisition) wait(ctx context.Context, hold *Hold, replies <-chan *response) *response {
	// Without a timeout, a wrong URL would look like a lock that is busy forever. So if the store
	// has never responded, ping it after firstContactTimeout.
	var probe <-chan time.Time
	if a.until == never && !a.client.hasSeenStore.Load() {
		probe = time.After(a.began + firstContactTimeout - now())
	}

	// Most requests end before the connection's next sweep, and so need no timer for their report.
	var swept <-chan struct{}
	var report <-chan time.Time
	sent := now()
	if a.request.Ticket == nil && a.until-sent > maxUnreportedTimeout {
		swept = *hold.conn.nextSweep.Load()
	}

	for {
		select {
		case reply := <-replies:
			return a.unlessLate(ctx, reply)
		case <-swept:
			swept = nil
			report = time.After(sent + reportDelay - now())
		case <-report:
			a.reportWait(ctx, hold)
		case <-a.client.closed:
			return &response{err: ErrClosed}
		case <-ctx.Done():
			return a.awaitCause(ctx, replies)
		case <-probe:
			// The request keeps its queue entry meanwhile.
			err := a.client.Ping(ctx)
			isUnreachable := errors.Is(err, ErrUnavailable) && !a.client.hasSeenStore.Load()
			if !isUnreachable || len(replies) > 0 {
				continue
			}
			if !a.isElection {
				return &response{err: err}
			}
			a.client.log().WarnContext(ctx, "leasehold: the election keeps waiting for a store that has never responded, "+
				"so its URL may be wrong", "lock", hold.name, "error", err)
		}
	}
}

// awaitCause returns the result of a wait whose context is done. After a deadline, the agent is
// about to report whether the lock was busy or the store was down.
func (a *acquisition) awaitCause(ctx context.Context, replies <-chan *response) *response {
	if a.endsWithContext && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		select {
		case reply := <-replies:
			return a.unlessLate(ctx, reply)
		case <-time.After(causeTimeout):
		}
	}
	return &response{err: contextError(ctx)}
}

// unlessLate replaces a grant by the error of a context that is done. Such a grant shows neither that
// others held the lock nor an outage.
func (a *acquisition) unlessLate(ctx context.Context, reply *response) *response {
	if reply.Busy || reply.err != nil || ctx.Err() == nil {
		return reply
	}
	a.client.noteStoreResponse(reply)
	return &response{err: ctx.Err()}
}

// accept hands a grant to the caller only if it has time left.
func (a *acquisition) accept(ctx context.Context, hold *Hold, sent time.Duration, grant *response) (*Hold, error) {
	// The deadline counts from when the request was sent. If the grant seems to have little time
	// left, a check shows whether the agent has renewed it since.
	deadline := sent + fromMillis(grant.ForMillis)
	if deadline-now() < minTimeLeft {
		conn := hold.conn
		checkSent := now()
		reply := await(ctx, conn.request(conn.nextID(), checkRequest(hold.id), checkSent))
		if reply.err != nil && !reply.isDisconnect {
			a.abandon(hold)
			return nil, reply.err
		}

		// After a disconnect, ForMillis is 0, so start fails and the grant counts as stale.
		deadline = checkSent + fromMillis(reply.ForMillis)
	}

	if hold.start(grant, deadline, a.earliestMaxHoldAt(sent)) {
		if log := a.client.log(); log.Enabled(ctx, slog.LevelDebug) {
			log.DebugContext(ctx, "leasehold: acquired", "lock", hold.name, "token", grant.Token, "waited", now()-a.began)
		}
		return hold, nil
	}

	a.release(hold)

	a.stale++
	if a.stale < maxStaleGrants {
		return nil, nil
	}
	return nil, &LostError{hold.name, ReasonExpired, "each grant expired before it could be used; is WithMaxHold too short?"}
}

// abandon ends a request whose grant the caller will not see. The ticket of a resume stays valid.
func (a *acquisition) abandon(hold *Hold) {
	if a.request.Ticket == nil || hold.lost() != nil {
		a.release(hold)
		return
	}

	// A store never shortens a lease, so the shortest TTL leaves the detached lock as it was.
	hold.conn.endHold(hold.id, detachRequest(hold.id, minTTL))
}

// release withdraws a wait, or releases a grant that the caller has not seen.
func (a *acquisition) release(hold *Hold) {
	if a.request.MinHold == nil {
		hold.conn.cancel(hold.id)
		return
	}

	// No work was done, so a cooldown would make every host skip the job.
	hold.conn.forget(hold.id)
	hold.conn.notify(setMinHoldRequest(hold.id, 0), releaseRequest(hold.id))
}

// earliestMaxHoldAt returns the time from which an expiry is attributed to WithMaxHold. It affects
// only the reason of a loss, so an estimate is enough. The limit counts from the grant, which came
// after the request was sent, and is assumed to be at most 2 s old.
func (a *acquisition) earliestMaxHoldAt(sent time.Duration) time.Duration {
	if a.request.MaxHold == nil {
		return never
	}
	return max(sent-minTimeLeft, now()-2*time.Second) + fromMillis(*a.request.MaxHold)
}

// backOff sleeps before another agent is tried, or returns err if there is no point in that.
func (a *acquisition) backOff(ctx context.Context, err error, hasResponded bool) error {
	until := a.until
	waitsForStore := a.isElection && hasResponded
	if until == never && !a.client.hasSeenStore.Load() && !waitsForStore {
		until = a.began + firstContactTimeout
	}

	// A shared agent may be restarting, but a binary that does not start will not start later.
	mayRecover := hasResponded || a.client.link.endpoint.socket != ""
	left := until - now()
	a.failures++
	isExhausted := a.failures >= maxAttempts && (left <= 0 || !mayRecover)
	if !errors.Is(err, ErrUnavailable) || isExhausted {
		return err
	}

	delay := 10 * time.Millisecond << min(a.failures, 6) // doubles from 20 ms to 640 ms
	select {
	case <-time.After(min(delay, left)):
	case <-a.client.closed:
		return ErrClosed
	case <-ctx.Done():
	}

	// At a deadline, the agent's failure is the cause. The caller's loop reports a cancellation.
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return err
	}
	return nil
}

func (a *acquisition) busy(reply *response) error {
	if reply.Why == "" {
		return errorf(ErrBusy, "%s", a.describeBusy(reply.Name))
	}
	return errorf(ErrBusy, "%s: %s", a.describeBusy(reply.Name), reply.Why)
}

// describeBusy gets the lock that the wait ended at, if the agent has named it.
func (a *acquisition) describeBusy(last string) string {
	names := a.request.names()
	switch count, size := a.request.Count, len(a.request.Members); {
	case count > 1:
		return fmt.Sprintf("fewer than %d members of the pool %q (size %d) are free", count, names[0], size)
	case size > 0:
		return fmt.Sprintf("no member of the pool %q (size %d) is free", names[0], size)
	case len(names) == 1:
		return fmt.Sprintf("the lock %q is busy", names[0])
	case last != "":
		return fmt.Sprintf("the lock %q, one of a set of %d, is busy", last, len(names))
	}
	return fmt.Sprintf("the lock %q, or one of the %d requested with it, is busy", names[0], len(names)-1)
}

// withDeadline wraps err so that it also matches context.DeadlineExceeded, if the wait lasted until
// the context's deadline.
func (a *acquisition) withDeadline(err error) error {
	isOutageUntilDeadline := errors.Is(err, ErrUnavailable) && now() >= a.until-time.Millisecond
	isTimeout := errors.Is(err, ErrBusy) || isOutageUntilDeadline
	if a.endsWithContext && isTimeout && !errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%w: %w", err, context.DeadlineExceeded)
	}
	return err
}

func (c *Client) noteStoreResponse(reply *response) {
	c.hasSeenStore.Store(true)
	c.logWarnings(reply)
	for _, other := range reply.Capacities {
		c.log().Warn("leasehold: the lock is in use with another capacity, which counts; 65536 means a read-write lock",
			"lock", other.Name, "in_use", other.InUse, "wanted", other.Wanted)
	}
}

func (c *Client) logWarnings(reply *response) {
	for _, warning := range reply.Warnings {
		c.log().Warn("leasehold: " + warning)
	}
}
