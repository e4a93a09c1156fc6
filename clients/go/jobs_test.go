package leasehold_test

import (
	"context"
	"errors"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

func TestDetachInsideDoKeepsTheContextForTheEnqueue(t *testing.T) {
	ctx, client, _ := twoClients(t)
	caller, cancel := context.WithCancel(ctx)
	defer cancel()

	err := client.Do(caller, "job", func(ctx context.Context, hold *leasehold.Hold) error {
		must(hold.Detach(ctx, time.Hour))
		time.Sleep(200 * time.Millisecond)
		wantError(t, ctx.Err(), nil)

		cancel()
		return ctx.Err()
	})

	wantError(t, err, context.Canceled)
}

func TestPanicKeepsTheTicketForARetry(t *testing.T) {
	ctx, client, worker := twoClients(t)
	ticket := must(must(client.Lock(ctx, "job")).Detach(ctx, time.Hour))
	errPanic := errors.New("the job has panicked")
	attempt := func(work func()) (err error) {
		defer func() {
			if recover() != nil {
				err = errPanic
			}
		}()
		job := func(context.Context, *leasehold.Hold) error { work(); return nil }
		return worker.DoResumed(ctx, ticket, job, leasehold.WithKeepOnFailure())
	}

	wantError(t, attempt(func() { panic("a bug") }), errPanic)
	wantError(t, attempt(func() {}), nil)
	wantError(t, attempt(func() {}), leasehold.ErrLost)
}
