package dev

// The Go blocks of docs/clients/go.md and README.md. A test compares them with this file, and others run them.

import (
	"context"
	"errors"
	"fmt"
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
