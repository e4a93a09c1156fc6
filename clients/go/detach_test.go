package leasehold_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

func TestDetachedLockOutlivesItsClientAndIsResumedByAnother(t *testing.T) {
	ctx, client, worker := twoClients(t)
	var ticket string
	var first *leasehold.Hold
	wantError(t, client.Do(ctx, "a", func(work context.Context, hold *leasehold.Hold) (err error) {
		first = hold
		ticket, err = hold.Detach(work, time.Hour)
		return err
	}), nil)
	wantError(t, client.Close(), nil)
	untilExited(t, client.OwnAgent())
	wantError(t, errorOf(worker.TryLock(ctx, "a")), leasehold.ErrBusy)

	hold := granted(t)(worker.Resume(ctx, " \""+ticket+"\"\r\n"))

	wantEqual(t, first.Left(), 0)
	wantError(t, context.Cause(first.Context()), context.Canceled)
	wantEqual(t, hold.Name(), "a")
	wantEqual(t, hold.Token() > first.Token(), true)
	wantError(t, hold.Check(), nil)
	wantError(t, hold.Release(), nil)
	granted(t)(worker.TryLock(ctx, "a"))
}

func TestResumedSetHasAllItsTokensAndFreesAllItsLocks(t *testing.T) {
	ctx, client, worker := twoClients(t)
	first := granted(t)(client.LockAll(ctx, []string{"b", "a"}))

	hold := granted(t)(worker.Resume(ctx, must(first.Detach(ctx, time.Hour))))

	wantEqual(t, hold.Name(), "b")
	wantEqual(t, hold.Tokens()["a"] > first.Tokens()["a"], true)
	wantEqual(t, hold.Tokens()["b"] > first.Token(), true)
	wantEqual(t, hold.Tokens()["b"], hold.Token())
	wantError(t, hold.Release(), nil)
	granted(t)(client.LockAll(ctx, []string{"a", "b"}, noWait))
}

func TestStaleTicketIsLostAndLeavesTheNextHolderAlone(t *testing.T) {
	ctx, client, worker := twoClients(t)
	ticket := must(granted(t)(client.Lock(ctx, "a")).Detach(ctx, time.Hour))
	wantError(t, granted(t)(worker.Resume(ctx, ticket)).Release(), nil)
	next := granted(t)(client.Lock(ctx, "a"))

	_, err := worker.Resume(ctx, ticket)

	lost, isLost := errors.AsType[*leasehold.LostError](err)
	wantEqual(t, isLost && lost.Reason == leasehold.ReasonStore, true)
	wantError(t, errorOf(worker.TryLock(ctx, "a")), leasehold.ErrBusy)
	wantError(t, next.Release(), nil)
	for _, garbage := range []string{"", "job", ticket[:len(ticket)-3], "\xff", strings.Repeat("x", 1<<20)} {
		wantError(t, errorOf(worker.Resume(ctx, garbage)), leasehold.ErrInvalid)
	}
}

func TestResumedHoldReportsItsLossAndIsFreedAfterItsAgentIsKilled(t *testing.T) {
	ctx, client, worker := twoClients(t)
	hold := granted(t)(worker.Resume(ctx, must(granted(t)(client.Lock(ctx, "a")).Detach(ctx, time.Hour))))

	wantError(t, worker.OwnAgent().Kill(), nil)

	wantLoss(t, hold, leasehold.ReasonAgent)
	granted(t)(client.TryLock(ctx, "a"))
}

// A lateContext is found cancelled only after the first look, and so once the grant has arrived.
type lateContext struct {
	context.Context
	looks int
}

func (c *lateContext) Err() error {
	if c.looks++; c.looks > 1 {
		return context.Canceled
	}
	return nil
}

func TestCancelledResumeKeepsTheTicketValid(t *testing.T) {
	ctx, client, worker := twoClients(t)
	ticket := must(granted(t)(client.Lock(ctx, "a")).Detach(ctx, time.Hour))

	for range 2 { // the retry of the same client too
		wantError(t, errorOf(worker.Resume(&lateContext{Context: ctx}, ticket)), context.Canceled)
	}
	wantError(t, worker.Close(), nil)
	untilExited(t, worker.OwnAgent())

	wantError(t, granted(t)(client.Resume(ctx, ticket)).Release(), nil)
}

func TestRejectedDetachKeepsTheHold(t *testing.T) {
	ctx, client, rival := twoClients(t)
	hold := granted(t)(client.Lock(ctx, "a"))
	cancelled, cancel := context.WithCancel(ctx)
	cancel()

	wantError(t, errorOf(hold.Detach(ctx, 0)), leasehold.ErrInvalid)
	wantError(t, errorOf(hold.Detach(ctx, 25*time.Hour)), leasehold.ErrInvalid)
	wantError(t, errorOf(hold.Detach(cancelled, time.Hour)), context.Canceled)

	wantError(t, hold.Check(), nil)
	wantError(t, hold.Release(), nil)
	wantError(t, errorOf(hold.Detach(ctx, time.Hour)), leasehold.ErrLost)
	granted(t)(rival.TryLock(ctx, "a"))
}

func TestDetachingIsUnsupportedWithAFallback(t *testing.T) {
	t.Parallel()
	url := testkit.NewRedis(t).URL()
	ctx, client := t.Context(), connect(t, url, leasehold.WithFallback("local-unsafe"))
	ticket := must(granted(t)(connect(t, url).Lock(ctx, "b")).Detach(ctx, time.Hour))
	wantError(t, errorOf(client.Resume(ctx, ticket)), errors.ErrUnsupported)
	hold := granted(t)(client.Lock(ctx, "a"))

	wantError(t, errorOf(hold.Detach(ctx, time.Hour)), errors.ErrUnsupported)

	wantError(t, hold.Release(), nil)
}
