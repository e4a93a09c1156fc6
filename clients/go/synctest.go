package leasehold

// This file lets code under testing/synctest take locks. A bubble is the group of goroutines of
// such a test, with a fake clock that advances only while all of them are blocked on each other or
// on that clock. The agent and the store run in real time, and a goroutine that waits for them
// stops the fake clock. A bubble's channels and timers must not be touched from outside either. So
// each call is performed outside of the bubble, and whatever waits for another goroutine polls on
// the fake clock instead.

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"time"
)

// inBubble reports whether the caller runs in a bubble. There, time.Now has no monotonic reading,
// so Round(0), which strips that reading, changes nothing. Real times lack one only from the year
// 2157.
func inBubble() bool {
	t := time.Now()
	return t == t.Round(0) && t.Year() < 2157
}

// outsideTasks belongs to no bubble, since it is created when the program starts.
var outsideTasks = make(chan func())

// outside runs task on a goroutine that belongs to no bubble. The fake clock stands still meanwhile.
func outside[T any](task func() T) (result T) {
	// The mutex serves as a signal: the task unlocks it, and the second Lock below waits for that.
	var running sync.Mutex // unlike a channel, it may cross the border of a bubble
	running.Lock()

	for {
		select {
		case outsideTasks <- func() { defer running.Unlock(); result = task() }:
			running.Lock()
			return result
		default:
			// No goroutine outside is ready for the task, so start one by forcing a garbage collection.
			// A new goroutine would join the caller's bubble, but a cleanup runs outside of all bubbles.
			runtime.AddCleanup(new(*int), func(int) { go serveOutside() }, 0)
			runtime.GC()
			runtime.Gosched()
		}
	}
}

// serveOutside returns when it is idle, so that tests for leaked goroutines pass.
func serveOutside() {
	for {
		select {
		case task := <-outsideTasks:
			go task()
		case <-time.After(100 * time.Millisecond):
			return
		}
	}
}

// pollInterval grows with the fake time that has passed, so that a sleep of hours takes few polls.
func pollInterval(began time.Time) time.Duration {
	return min(max(time.Since(began)/16, time.Millisecond), time.Minute)
}

// holdOutside calls take outside of the caller's bubble, and gives the hold a context inside it.
func holdOutside(ctx context.Context, take func(context.Context) (*Hold, error)) (hold *Hold, err error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}

	values := context.WithoutCancel(ctx)
	if err := outside(func() error { hold, err = take(values); return err }); err != nil {
		return nil, err
	}

	bubbled := hold.newContext(values)
	hold.userCtx = &bubbled
	hold.pollForLoss(time.Now())
	return hold, nil
}

// acquireInBubble repeats a non-blocking acquire until its timeout, which counts fake time.
func (a *acquisition) acquireInBubble(ctx context.Context) (*Hold, error) {
	began := time.Now()
	timeout := a.timeout
	a.timeout = 0

	for {
		hold, busy := holdOutside(ctx, a.run)
		left := timeout - time.Since(began)
		if !errors.Is(busy, ErrBusy) || left <= 0 {
			return hold, busy
		}

		select {
		case <-time.After(min(pollInterval(began), left)):
		case <-ctx.Done():
		}
		if err := ctx.Err(); errors.Is(err, context.DeadlineExceeded) {
			return nil, fmt.Errorf("%w: %w", busy, err)
		}
	}
}

// pollForLoss asks the agent about the hold until the hold is over.
func (h *Hold) pollForLoss(began time.Time) {
	time.AfterFunc(pollInterval(began), func() {
		check := func(ctx context.Context) error { return h.change(ctx, checkRequest(h.id)) }
		if !errors.Is(h.whileHeld(context.Background(), check), ErrLost) {
			h.pollForLoss(began)
		}
	})
}

// callOutside calls a method of the hold outside of the caller's bubble. If the hold is then over, it
// cancels the hold's context inside the bubble.
func (h *Hold) callOutside(method func() error) error {
	err := outside(method)
	if cause := context.Cause(h.ctx.Context); cause != nil && h.userCtx != &h.ctx {
		h.userCtx.cancel(cause)
	}
	return err
}
