package main

// The general form with autocommit off, and prepared statements. MySQL cannot prepare a savepoint.

import (
	"context"
	"database/sql"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

func init() {
	layers["implicit"] = func(s server) layer {
		return implicitLayer{must(sql.Open(s.driver, s.source+"?autocommit=0")), must(sql.Open(s.driver, s.source))}
	}
}

type implicitLayer struct{ db, withAutocommit *sql.DB }

func (l implicitLayer) example(ctx context.Context, client locker) error {
	return fenceAndWithdraw(ctx, client, l)
}

func (l implicitLayer) transaction(ctx context.Context, work func(handle) error) error {
	return withPreparedFence(ctx, l.db, func(h handle) error {
		defer h.exec("ROLLBACK")

		if err := work(h); err != nil {
			return err
		}
		return h.exec("COMMIT")
	})
}

func (l implicitLayer) outside(ctx context.Context, work func(handle) error) error {
	return withPreparedFence(ctx, l.withAutocommit, work)
}

func withPreparedFence(ctx context.Context, db *sql.DB, work func(handle) error) error {
	conn := must(db.Conn(ctx))
	defer conn.Close()

	exec := func(statement string) error {
		prepared, err := conn.PrepareContext(ctx, statement)
		if err != nil {
			return err
		}
		defer prepared.Close()

		_, err = prepared.ExecContext(ctx)
		return err
	}
	return work(handleOf(ctx, conn, func(hold *leasehold.Hold) error { return hold.Fence(leasehold.MySQL, exec) }))
}
