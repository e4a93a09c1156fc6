package main

// pgx without database/sql.

import (
	"context"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/jackc/pgx/v5"
)

func init() {
	layers["pgx"] = func(s server) layer { return pgxLayer{s.source} }
}

type pgxLayer struct{ source string }

func (l pgxLayer) example(ctx context.Context, client locker) error {
	return fenceAndWithdraw(ctx, client, l)
}

func (l pgxLayer) transaction(ctx context.Context, work func(handle) error) error {
	conn := must(pgx.Connect(ctx, l.source))
	defer conn.Close(ctx)

	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error { return work(pgxHandle(ctx, tx)) })
}

func (l pgxLayer) outside(ctx context.Context, work func(handle) error) error {
	return l.transaction(ctx, afterCommit(work))
}

func pgxHandle(ctx context.Context, tx pgx.Tx) handle {
	return handle{
		fence: func(hold *leasehold.Hold) error { return leasehold.FencePgx(ctx, hold, tx) },
		withdraw: func() error {
			var balance int
			if err := tx.QueryRow(ctx, "SELECT balance FROM account WHERE id = 7").Scan(&balance); err != nil {
				return err
			}

			_, err := tx.Exec(ctx, "UPDATE account SET balance = $1 WHERE id = 7", balance-10)
			return err
		},
		exec: func(statement string) error {
			_, err := tx.Exec(ctx, statement)
			return err
		},
	}
}
