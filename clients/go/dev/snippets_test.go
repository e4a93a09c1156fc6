package dev

// The Go blocks of docs/clients and README.md. A test compares them with this file, and others run them.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/go-redsync/redsync/v4"
)

type job = func(context.Context) error

func readme(ctx context.Context, client *leasehold.Client, pay func(context.Context, uint64) error) error {
	err := client.Do(ctx, "order:123:pay", func(ctx context.Context, hold *leasehold.Hold) error {
		return pay(ctx, hold.Token()) // ctx is cancelled if the lock is lost
	})
	return err
}

func skipIfBusy(ctx context.Context, client *leasehold.Client, importAll job) error {
	hold, err := client.TryLock(ctx, "import")
	if errors.Is(err, leasehold.ErrBusy) {
		return nil // another process is importing
	} else if err != nil {
		return err
	}
	return hold.Do(ctx, func(ctx context.Context, _ *leasehold.Hold) error { return importAll(ctx) })
}

func export(ctx context.Context, client *leasehold.Client, exportAll job) error {
	permit, err := client.Semaphore(ctx, "exports", 5, leasehold.WithTimeout(time.Minute))
	if err != nil {
		return err
	}
	return permit.Do(ctx, func(ctx context.Context, _ *leasehold.Hold) error { return exportAll(ctx) })
}

func lead(ctx context.Context, client *leasehold.Client, address string, schedule job) error {
	election := client.Election("scheduler", leasehold.WithLabel(address))
	for {
		term, err := election.Lead(ctx)
		if err != nil {
			return err
		}
		err = term.Do(ctx, func(ctx context.Context, _ *leasehold.Hold) error { return schedule(ctx) })
		if !errors.Is(err, leasehold.ErrLost) {
			return err
		}
	}
}

func payWithRedsync(ctx context.Context, rs *redsync.Redsync, pay job) error {
	mutex := rs.NewMutex("order:7", redsync.WithExpiry(time.Minute))
	if err := mutex.LockContext(ctx); err != nil {
		return fmt.Errorf("lock the order: %w", err)
	}
	defer mutex.Unlock()
	return pay(ctx)
}

func payWithLeasehold(ctx context.Context, client *leasehold.Client, pay job) error {
	hold, err := client.Lock(ctx, "order:7")
	if err != nil {
		return fmt.Errorf("lock the order: %w", err)
	}
	return hold.Do(ctx, func(ctx context.Context, _ *leasehold.Hold) error { return pay(ctx) })
}

func queueJob(ctx context.Context, client *leasehold.Client, enqueue func(context.Context, string) error) error {
	hold, err := client.TryLock(ctx, "report:7")
	if err != nil {
		return err
	}
	defer hold.Release() // does nothing after Detach
	ticket, err := hold.Detach(ctx, 10*time.Minute)
	if err != nil {
		return err
	}
	return enqueue(ctx, ticket)
}

func runJob(ctx context.Context, client *leasehold.Client, ticket string, report job) error {
	hold, err := client.Resume(ctx, ticket)
	if err != nil {
		return err // ErrLost if the lock has expired
	}
	return hold.Do(ctx, func(ctx context.Context, _ *leasehold.Hold) error { return report(ctx) })
}

func connectAndPing(ctx context.Context, url string, logger *slog.Logger) error {
	client, err := leasehold.Connect(url, leasehold.WithClientLabel("checkout"), leasehold.WithLogger(logger))
	if err != nil {
		return err
	}
	defer client.Close()

	if err := client.Ping(ctx); err != nil {
		return fmt.Errorf("reach the lock store: %w", err)
	}
	return nil
}

func waitWithTimeout(ctx context.Context, client *leasehold.Client, report job) error {
	hold, err := client.Lock(ctx, "report", leasehold.WithTimeout(5*time.Second))
	if err != nil {
		return err // ErrBusy after the timeout, or ErrUnavailable if the store is down
	}
	return hold.Do(ctx, func(ctx context.Context, _ *leasehold.Hold) error { return report(ctx) })
}

func releaseYourself(ctx context.Context, client *leasehold.Client, report job) error {
	hold, err := client.Lock(ctx, "report")
	if err != nil {
		return err
	}
	defer hold.Release() // in case of a panic

	err = report(hold.Context())
	return errors.Join(err, hold.Release())
}

func logLoss(ctx context.Context, client *leasehold.Client, importAll job) error {
	err := client.Do(ctx, "import", func(ctx context.Context, _ *leasehold.Hold) error {
		return importAll(ctx)
	})

	if lost, ok := errors.AsType[*leasehold.LostError](err); ok {
		slog.Warn("the import was interrupted", "lock", lost.Name, "reason", lost.Reason)
	}
	return err
}

func checkEachRow(hold *leasehold.Hold, rows []string, importRow func(string)) error {
	for _, row := range rows {
		if err := hold.Check(); err != nil {
			return err
		}
		importRow(row)
	}
	return nil
}

type lossAlerts struct{ send func(message string) }

func (l lossAlerts) OnEnded(attempt leasehold.Attempt) {
	if attempt.Outcome == "lost" {
		l.send(fmt.Sprintf("lost %v: %s", attempt.Names, attempt.Reason))
	}
}

func (lossAlerts) OnAttempt(context.Context, leasehold.Attempt) any { return nil }
func (lossAlerts) OnAcquired(leasehold.Attempt)                     {}
func (lossAlerts) OnFailed(leasehold.Attempt)                       {}

func (lossAlerts) WorkContext(ctx context.Context, _ leasehold.Attempt) context.Context { return ctx }

func connectWithAlerts(url string, sendAlert func(string)) (*leasehold.Client, error) {
	client, err := leasehold.Connect(url, leasehold.WithListener(lossAlerts{send: sendAlert}))
	return client, err
}

func fenceStatus(ctx context.Context, client *leasehold.Client, eval leasehold.EvalFunc) error {
	err := client.Do(ctx, "order:7", func(ctx context.Context, hold *leasehold.Hold) error {
		return hold.FenceValue(eval, "status:7").Set(ctx, "paid") // ErrStale if a newer holder has written
	})
	return err
}

func writeThenRead(ctx context.Context, client *leasehold.Client, importAll, report job) error {
	writer, err := client.WriteLock(ctx, "catalog")
	if err != nil {
		return err
	}
	return writer.Do(ctx, func(ctx context.Context, hold *leasehold.Hold) error {
		if err := importAll(ctx); err != nil {
			return err
		}
		if err := hold.Downgrade(ctx); err != nil {
			return err
		}
		return report(ctx) // other readers can run now
	})
}

func lockBoth(ctx context.Context, client *leasehold.Client, transfer job) error {
	hold, err := client.LockAll(ctx, []string{"account:7", "account:9"})
	if err != nil {
		return err
	}
	return hold.Do(ctx, func(ctx context.Context, _ *leasehold.Hold) error { return transfer(ctx) })
}

func useAccount(ctx context.Context, client *leasehold.Client, logIn func(context.Context, string) error) error {
	hold, err := client.Pool(ctx, "test-account", []string{"tester-1", "tester-2"})
	if err != nil {
		return err
	}
	return hold.Do(ctx, func(ctx context.Context, hold *leasehold.Hold) error {
		return logIn(ctx, hold.Member())
	})
}

func TestImportRunsOnce(t *testing.T) {
	client, err := leasehold.Connect("memory:" + t.Name())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	err = client.Do(t.Context(), "import", func(ctx context.Context, _ *leasehold.Hold) error {
		_, err := client.TryLock(ctx, "import")
		return err
	})
	if !errors.Is(err, leasehold.ErrBusy) {
		t.Errorf("got %v, want ErrBusy", err)
	}
}
