package leasehold_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

func TestSynctestWorkersTakeTurnsInFakeTime(t *testing.T) {
	workInTurns := func(t *testing.T, client *leasehold.Client) {
		began, done := time.Now(), make(chan error)
		for range 3 {
			go func() {
				done <- client.Do(t.Context(), "a", func(ctx context.Context, hold *leasehold.Hold) error {
					select {
					case <-ctx.Done():
					case <-time.After(10 * time.Minute):
					}
					return errors.Join(ctx.Err(), hold.Check())
				})
			}()
		}
		wantError(t, errors.Join(<-done, <-done, <-done), nil)
		wantEqual(t, time.Since(began) >= 30*time.Minute && time.Since(began) <= 32*time.Minute, true)
	}

	synctest.Test(t, func(t *testing.T) { workInTurns(t, connect(t, "memory:inside")) })
	fromOutside := connect(t, "memory:outside")
	wantError(t, fromOutside.Ping(t.Context()), nil)
	synctest.Test(t, func(t *testing.T) { workInTurns(t, fromOutside) })
	wantError(t, receive(t, lockLater(t.Context(), fromOutside, "a")), nil)
}

func TestSynctestWaitsEndInFakeTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, client, began := t.Context(), connect(t, "memory:"), time.Now()
		granted(t)(client.Lock(ctx, "a"))

		wantError(t, errorOf(client.TryLock(ctx, "a")), leasehold.ErrBusy)
		wantError(t, errorOf(client.Lock(ctx, "a", leasehold.WithTimeout(time.Minute))), leasehold.ErrBusy)
		wantEqual(t, time.Since(began), time.Minute)

		limited, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		_, err := client.Lock(limited, "a")
		wantError(t, err, context.DeadlineExceeded)
		wantError(t, err, leasehold.ErrBusy)
		wantEqual(t, time.Since(began), 2*time.Minute)

		cancelled, cancel := context.WithCancel(ctx)
		time.AfterFunc(time.Second, cancel)
		wantError(t, errorOf(client.Lock(cancelled, "a")), context.Canceled)

		waiter := lockLater(ctx, client, "a")
		synctest.Wait()
		wantError(t, client.Close(), nil)
		wantError(t, <-waiter, leasehold.ErrClosed)
	})
}

func TestSynctestLossAndReleaseCancelContextsOfTheBubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, client := t.Context(), connect(t, "memory:")

		err := client.Do(ctx, "a", func(work context.Context, _ *leasehold.Hold) error {
			child, cancel := context.WithCancel(work)
			defer cancel()
			must(client.Revoke(ctx, "a"))
			<-child.Done()
			wantError(t, context.Cause(child), leasehold.ErrLost)
			return nil
		})
		wantError(t, err, leasehold.ErrLost)

		hold := granted(t)(client.WriteLock(ctx, "b"))
		done := hold.Context().Done()
		wantEqual(t, hold.Left() > 0, true)
		wantError(t, errors.Join(hold.Downgrade(ctx), hold.SetMinHold(ctx, 0)), nil)
		resumed := granted(t)(client.Resume(ctx, must(hold.Detach(ctx, time.Hour))))
		<-done
		done = resumed.Context().Done()
		wantError(t, resumed.Release(), nil)
		<-done
	})
}

func TestSynctestWatchFailsInsteadOfHanging(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var last error
		for _, err := range connect(t, "memory:").Election("a").Watch(t.Context()) {
			last = err
		}

		wantError(t, last, errors.ErrUnsupported)
		wantText(t, last.Error(), "synctest")
	})
}

func TestPoolWaitsInFakeTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := must(leasehold.Connect("memory:" + t.Name()))
		defer client.Close()
		first := granted(t)(client.Pool(t.Context(), "gpu", []string{"a"}))
		time.AfterFunc(time.Hour, func() { first.Release() })

		second := granted(t)(client.Pool(t.Context(), "gpu", []string{"a"}))

		wantEqual(t, second.Name(), "gpu:a")
		wantError(t, second.Release(), nil)
	})
}
