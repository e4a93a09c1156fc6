package leasehold_test

// Which holds can fence. The sale and the teller try the databases.

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

func echoToken(_ context.Context, _ string, _ []string, args ...any) (string, error) {
	return args[0].(string), nil
}

func TestOnlyAHolderOfAllPermitsCanFence(t *testing.T) {
	ctx, client, worker := twoClients(t)
	downgraded := must(client.WriteLock(ctx, "downgraded"))
	wantError(t, downgraded.Downgrade(ctx), nil)

	for hold, want := range map[*leasehold.Hold]error{
		must(client.Lock(ctx, "mutex")):                                  nil,
		must(client.WriteLock(ctx, "writer")):                            nil,
		must(client.Semaphore(ctx, "all", 3, leasehold.WithPermits(3))):  nil,
		must(client.Semaphore(ctx, "some", 3, leasehold.WithPermits(2))): leasehold.ErrInvalid,
		must(client.ReadLock(ctx, "reader")):                             leasehold.ErrInvalid,
		downgraded:                                                       leasehold.ErrInvalid,
	} {
		t.Run(hold.Name(), func(t *testing.T) {
			wantError(t, hold.FenceValue(echoToken, "stock").Set(ctx, 1), want)

			resumed := must(worker.Resume(ctx, must(hold.Detach(ctx, time.Hour))))
			wantError(t, resumed.FenceValue(echoToken, "stock").Set(ctx, 1), want)
		})
	}
}

func TestAValueUsesTheTokenOfTheLockThatIsNamed(t *testing.T) {
	ctx, client, _ := twoClients(t)
	hold := must(client.LockAll(ctx, []string{"a", "b"}))
	value := hold.FenceValue(echoToken, "stock")

	wantError(t, errorOf(value.Get(ctx)), leasehold.ErrInvalid)
	wantError(t, errorOf(value.ForLock("c").Get(ctx)), leasehold.ErrInvalid)

	if got, want := must(value.ForLock("b").Get(ctx)), strconv.FormatUint(hold.Tokens()["b"], 10); got != want {
		t.Errorf("got the token %s, want %s", got, want)
	}
}

func TestTheGeneralFormRejectsWrongCallsAndPassesOnOtherErrors(t *testing.T) {
	ctx, client, _ := twoClients(t)
	hold := must(client.Lock(ctx, "mutex"))
	reader := must(client.ReadLock(ctx, "reader"))
	failure := errors.New("the connection is closed")
	fail := func(string) error { return failure }

	wantError(t, hold.Fence("oracle", fail), leasehold.ErrInvalid)
	wantError(t, reader.Fence(leasehold.Postgres, fail), leasehold.ErrInvalid)
	wantError(t, hold.Fence(leasehold.Postgres, fail), failure)
	wantError(t, hold.Fence(leasehold.MySQL, fail), failure)
}

func TestTheGeneralFormRejectsAFunctionThatExecutesNothing(t *testing.T) {
	ctx, client, _ := twoClients(t)
	hold := must(client.Lock(ctx, "mutex"))
	doNothing := func(string) error { return nil }

	for _, database := range []leasehold.Database{leasehold.Postgres, leasehold.MySQL} {
		wantError(t, hold.Fence(database, doNothing), leasehold.ErrInvalid)
	}
}
