package leasehold

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

// A Hold is one grant of a lock. It belongs to no goroutine, and is safe for concurrent use. Always
// release it, also after a loss: garbage collection never does.
type Hold struct {
	client *Client
	conn   *connection
	// id is that of the acquire or resume request. Later requests and notifications refer to it.
	id   uint64
	name string
	// grant is the response with the tokens and claims. It is constant once the caller has the hold.
	grant *response
	// ctx is cancelled when the lease is over.
	ctx holdContext
	// userCtx is what Context returns. It points to ctx, unless the hold was acquired in a bubble
	// of testing/synctest, which needs a context of its own. For the same reason, methods that are
	// called in a bubble run outside of it; see synctest.go.
	userCtx *holdContext

	// Only the first Release does the work, and later ones return its releaseErr.
	releaseOnce sync.Once
	releaseErr  error
	// finishesJob is true for a resume with WithKeepOnFailure whose work has not failed. Release
	// then frees the lock. Otherwise such a lock stays in the store for another resume.
	finishesJob atomic.Bool

	// detaching is locked while a Detach is in progress, and guards ticketReturned.
	detaching      sync.Mutex
	ticketReturned bool

	// mu guards the fields below. It is locked after detaching, and before the connection's mutex.
	mu    sync.Mutex
	lease lease
	// timer calls supervise. It is nil until a tick is too near to be left to the connection's sweep.
	timer *time.Timer
	// graceOver exists during the lease's grace period, and is closed at its end to wake Check.
	// That period is the wait for one late check, after a pause of this process has outlasted the
	// deadline.
	graceOver chan struct{}
	// loss is the first loss, or nil.
	loss *LostError
	// endedByDetach is true once Detach has ended the lease, even if no ticket arrives.
	endedByDetach bool
	// share decides whether the hold is exclusive, and so may fence.
	share share
	// ttl and minHold bound how long the agent may retry a release during an outage.
	ttl, minHold time.Duration
	// cooldownEnd is when minHold is over, in case another agent has to free the lock.
	cooldownEnd time.Duration
	// report is nil without a listener. It is constant once the caller has the hold.
	report *report
}

const defaultTTL = 30 * time.Second

func newHold(ctx context.Context, client *Client, conn *connection, req *request) *Hold {
	h := &Hold{client: client, conn: conn, id: conn.nextID(), ttl: cmp.Or(fromMillis(req.TTL), defaultTTL)}
	if names := req.names(); len(names) > 0 { // Resume learns the name from the response
		h.name = names[0]
	}
	if req.MinHold != nil {
		h.minHold = fromMillis(*req.MinHold)
	}
	permits, _ := req.Permits.([]int)
	h.share = shareOf(permits, req.Shared)

	h.ctx = h.newContext(context.WithoutCancel(ctx))
	h.userCtx = &h.ctx
	conn.remember(h)
	return h
}

// Name returns the name of the lock. After [Client.LockAll], it is the first name given, and after
// [Client.Pool] the full name of the first member.
func (h *Hold) Name() string { return h.name }

// Token returns the fencing token, which is larger than that of every earlier grant of the lock.
// Store it with each write, and reject writes with a smaller one.
func (h *Hold) Token() uint64 { return h.grant.Token }

// Tokens returns the fencing token of each name given to [Client.LockAll], or of each member
// of a pool by its full name.
func (h *Hold) Tokens() map[string]uint64 {
	tokens := map[string]uint64{h.name: h.Token()}
	for name, token := range h.grant.Tokens {
		tokens[name], _ = strconv.ParseUint(token.String(), 10, 64)
	}
	return tokens
}

// Claim returns the id of this grant in the store, which others see as [ClaimInfo.Claim].
func (h *Hold) Claim() string { return h.grant.Claim }

// Context returns a context that is cancelled when the lock is lost or released. After a loss,
// [context.Cause] is a [*LostError]. The context has the values of the one that acquired the lock,
// but neither its deadline nor its cancellation; [Hold.Do] keeps both.
//
// If a pause of this process has outlasted the deadline, Done is closed up to 200 ms late, while the
// client asks the agent once. Err waits for that response, so nil always means that the lock is held.
func (h *Hold) Context() context.Context { return h.userCtx }

// Left returns how long the lock is certain to be held, or zero. It reads only the clock.
func (h *Hold) Left() time.Duration {
	if inBubble() {
		return outside(h.Left)
	}
	return h.left()
}

func (h *Hold) left() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.lease.left(now())
}

// Check returns nil if the lock is held, and otherwise a [*LostError], which is final. It reads the
// clock, and waits only after a pause, as [Hold.Context] describes.
func (h *Hold) Check() error {
	if inBubble() {
		return h.callOutside(h.Check)
	}

	// The timer may be late, so this call itself expires the lease or begins its grace period.
	for h.left() == 0 {
		h.supervise()

		h.mu.Lock()
		state := h.lease.state
		loss := h.loss
		graceOver := h.graceOver
		h.mu.Unlock()

		switch {
		case loss != nil:
			return loss
		case state == over:
			return &LostError{h.name, ReasonReleased, "it was released"}
		case graceOver != nil:
			<-graceOver
		}
	}
	return nil
}

// Do calls work, and releases the lock when work returns or panics. The context of work is cancelled
// when ctx is done or the lock is lost. Do returns the error of work, joined with that of a loss.
func (h *Hold) Do(ctx context.Context, work func(context.Context, *Hold) error) (err error) {
	inner := h.newContext(ctx)
	if h.report != nil {
		inner.values = h.report.workValues(ctx)
	}
	inner.outlivesDetach = true

	// Cancel the work when the hold ends. The exception is a successful Detach, after which the
	// work still has to pass the ticket on.
	stop := context.AfterFunc(h.userCtx.Context, func() {
		if !h.awaitTicket() {
			inner.cancel(context.Cause(h.ctx.Context))
		}
	})

	hasSucceeded := false // also after a panic
	defer func() {
		stop()
		inner.cancel(nil)
		if !hasSucceeded {
			h.finishesJob.Store(false)
		}

		if lost := h.Release(); err == nil {
			err = lost
		} else if lost != nil && !errors.Is(err, lost) {
			err = errors.Join(err, lost)
		}
	}()

	if err := h.Check(); err != nil {
		return err
	}

	runBlock(h, func() { err = work(&inner, h) })
	hasSucceeded = err == nil
	return err
}

// Downgrade turns a write lock into a read lock, or keeps one permit of a semaphore, without letting
// a writer in between.
func (h *Hold) Downgrade(ctx context.Context) error {
	return h.whileHeld(ctx, func(ctx context.Context) error {
		h.mu.Lock()
		h.share.permits = 1 // also if the response does not arrive
		h.mu.Unlock()

		return h.change(ctx, downgradeRequest(h.id))
	})
}

// SetMinHold replaces the value of [WithMinHold], counted from now.
func (h *Hold) SetMinHold(ctx context.Context, span time.Duration) error {
	return h.whileHeld(ctx, func(ctx context.Context) error {
		span = min(span, maxDuration)
		err := h.change(ctx, setMinHoldRequest(h.id, span))

		h.mu.Lock()
		defer h.mu.Unlock()
		if err == nil {
			h.minHold = span
			h.cooldownEnd = now() + span
		} else if !errors.Is(err, ErrInvalid) { // the agent may have either value
			h.minHold = max(h.minHold, span)
			h.cooldownEnd = max(h.cooldownEnd, now()+span)
		}
		return err
	})
}

// whileHeld calls send, unless ctx is done or the hold is over.
func (h *Hold) whileHeld(ctx context.Context, send func(context.Context) error) error {
	if err := errors.Join(ctx.Err(), h.Check()); err != nil {
		return err
	}
	if inBubble() {
		return h.callOutside(func() error { return send(context.WithoutCancel(ctx)) })
	}
	return send(ctx)
}

// change sends a request about the hold. A loss takes precedence over the error of the request.
func (h *Hold) change(ctx context.Context, body []byte) error {
	reply := await(ctx, h.conn.request(h.conn.nextID(), body, now()))
	if reply.err == nil && reply.ForMillis == 0 {
		h.lose(ReasonOther, "the agent no longer has it")
	}
	if err := h.Check(); err != nil {
		return err
	}
	return reply.err
}

// A holdContext reads the clock in Err, since a timer may be late.
type holdContext struct {
	context.Context
	cancel context.CancelCauseFunc
	hold   *Hold
	values context.Context // from the listener, or nil
	// outlivesDetach is true for the context of Do, whose work still has to enqueue the ticket.
	outlivesDetach bool
}

func (h *Hold) newContext(parent context.Context) holdContext {
	ctx, cancel := context.WithCancelCause(parent)
	return holdContext{Context: ctx, cancel: cancel, hold: h}
}

func (c *holdContext) Value(key any) any {
	if key == (holdContextKey{}) {
		return c
	}
	if c.values != nil {
		if value := c.values.Value(key); value != nil {
			return value
		}
	}
	return c.Context.Value(key)
}

func (c *holdContext) Err() error {
	if c.Context.Err() == nil && c.hold.Check() != nil && !c.isSparedByDetach() {
		c.cancel(context.Cause(c.hold.ctx.Context))
	}
	return c.Context.Err()
}

func (c *holdContext) isSparedByDetach() bool {
	c.hold.mu.Lock()
	defer c.hold.mu.Unlock()
	return c.outlivesDetach && c.hold.endedByDetach
}
