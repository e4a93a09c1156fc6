package main

// Fences through functions that roll back after an error, and the warnings about them.

import (
	"context"
	"errors"
	"strings"
	"sync"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

// withdrawAroundFence withdraws before and after a fence on MySQL, so that the balance shows a rollback.
func withdrawAroundFence(ctx context.Context, layer layer, client locker, wrappers ...wrapper) error {
	return client.Do(ctx, "", func(ctx context.Context, hold *leasehold.Hold) error {
		return layer.transaction(ctx, func(h handle) error {
			exec := h.exec
			for _, wrap := range wrappers {
				exec = wrap(exec)
			}

			if err := h.withdraw(); err != nil {
				return err
			}
			if err := hold.Fence(leasehold.MySQL, exec); err != nil {
				return err
			}
			return h.withdraw()
		})
	})
}

// fenceAfterRead fixes a MySQL transaction's snapshot before its fence.
func fenceAfterRead(ctx context.Context, layer layer, client locker) error {
	return client.Do(ctx, "", func(ctx context.Context, hold *leasehold.Hold) error {
		return layer.transaction(ctx, func(h handle) error {
			if err := h.exec("SELECT balance FROM account"); err != nil {
				return err
			}
			if err := hold.Fence(leasehold.MySQL, h.exec); err != nil {
				return err
			}
			return h.withdraw()
		})
	})
}

type wrapper func(leasehold.ExecFunc) leasehold.ExecFunc

func rollingBack(exec leasehold.ExecFunc) leasehold.ExecFunc {
	return func(statement string) error {
		if err := exec(statement); err != nil {
			return errors.Join(err, exec("ROLLBACK"))
		}
		return nil
	}
}

// withoutSavepoints acts like prepared statements on Oracle's MySQL.
func withoutSavepoints(exec leasehold.ExecFunc) leasehold.ExecFunc {
	return func(statement string) error {
		if strings.Contains(statement, "SAVEPOINT") {
			return errors.New("cannot prepare a savepoint")
		}
		return exec(statement)
	}
}

// withoutVariables acts like TiDB.
func withoutVariables(exec leasehold.ExecFunc) leasehold.ExecFunc {
	return func(statement string) error { return exec(strings.Replace(statement, "INTO @", "INTO INTO @", 1)) }
}

// A warningLog keeps what the client logs.
type warningLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *warningLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.text.Write(line)
}

func (l *warningLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()

	return l.text.String()
}
