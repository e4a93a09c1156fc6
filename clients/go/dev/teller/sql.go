package main

// database/sql, with the fence that takes its transaction.

import (
	"context"
	"database/sql"
	"fmt"

	leasehold "github.com/OWNER/leasehold/clients/go"
	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
)

func init() {
	layers["sql"] = openSQL

	// The named statements that pgx prepares by default need PgBouncer 1.21.
	layers["sql-unnamed"] = func(s server) layer {
		s.source += "&default_query_exec_mode=exec"
		return openSQL(s)
	}
}

type fenceFunc func(*leasehold.Hold, context.Context, leasehold.Tx) error

func fenceFor(database leasehold.Database) fenceFunc {
	if database == leasehold.MySQL {
		return (*leasehold.Hold).FenceMySQL
	}
	return (*leasehold.Hold).FencePostgres
}

type sqlLayer struct {
	db    *sql.DB
	fence fenceFunc
}

func openSQL(s server) layer {
	db := must(sql.Open(s.driver, s.source))
	db.SetMaxIdleConns(0) // with a new connection for each call, every payment sends the same messages
	return sqlLayer{db, fenceFor(s.database)}
}

func (l sqlLayer) example(ctx context.Context, client locker) error {
	return l.run(ctx, client, func(ctx context.Context, tx *sql.Tx) error { return withdraw(ctx, tx) })
}

func (l sqlLayer) pay(ctx context.Context, client locker, order int) error {
	return l.run(ctx, client, func(ctx context.Context, tx *sql.Tx) error { return pay(ctx, tx, order) })
}

func (l sqlLayer) run(ctx context.Context, client locker, withdraw func(context.Context, *sql.Tx) error) error {
	db := l.db
	fence := l.fence

	err := client.Do(ctx, "account:7", func(ctx context.Context, hold *leasehold.Hold) error {
		tx, err := db.BeginTx(context.WithoutCancel(ctx), nil) // a loss must not cancel the commit
		if err != nil {
			return err
		}
		defer tx.Rollback()

		if err := fence(hold, ctx, tx); err != nil {
			return err
		}
		if err := withdraw(ctx, tx); err != nil {
			return err
		}
		return tx.Commit()
	})
	return err
}

func pay(ctx context.Context, tx *sql.Tx, order int) error {
	key, err := tx.ExecContext(ctx, "INSERT INTO payment VALUES ($1) ON CONFLICT DO NOTHING", order)
	if err != nil {
		return err
	}
	if inserted, err := key.RowsAffected(); inserted == 0 {
		return err
	}
	return withdraw(ctx, tx)
}

func (l sqlLayer) transaction(ctx context.Context, work func(handle) error) error {
	tx := must(l.db.Begin())
	defer tx.Rollback()

	fence := func(hold *leasehold.Hold) error { return l.fence(hold, ctx, tx) }
	if err := work(handleOf(ctx, tx, fence)); err != nil {
		return err
	}
	return tx.Commit()
}

func (l sqlLayer) outside(ctx context.Context, work func(handle) error) error {
	return l.transaction(ctx, afterCommit(work))
}

// afterCommit ends the transaction without its library's knowledge, as an implicit commit on MySQL does.
func afterCommit(work func(handle) error) func(handle) error {
	return func(h handle) error {
		if err := h.exec("COMMIT"); err != nil {
			return err
		}
		return work(h)
	}
}

// A querier is a transaction or a connection of database/sql, or of a library that wraps it.
type querier interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

func handleOf(ctx context.Context, q querier, fence func(*leasehold.Hold) error) handle {
	return handle{fence: fence, withdraw: func() error { return withdraw(ctx, q) }, exec: execWith(ctx, q)}
}

func execWith(ctx context.Context, q querier) leasehold.ExecFunc {
	return func(statement string) error {
		_, err := q.ExecContext(ctx, statement)
		return err
	}
}

// withdraw reads and then writes, so that a fence that comes too late loses an update.
func withdraw(ctx context.Context, q querier) error {
	var balance int
	if err := q.QueryRowContext(ctx, "SELECT balance FROM account WHERE id = 7").Scan(&balance); err != nil {
		return err
	}
	return execWith(ctx, q)(fmt.Sprintf("UPDATE account SET balance = %d WHERE id = 7", balance-10))
}

// fenceAndWithdraw is the example of a layer that the manual does not show.
func fenceAndWithdraw(ctx context.Context, client locker, l layer) error {
	return client.Do(ctx, "account:7", func(ctx context.Context, hold *leasehold.Hold) error {
		return l.transaction(context.WithoutCancel(ctx), func(h handle) error {
			if err := h.fence(hold); err != nil {
				return err
			}
			return h.withdraw()
		})
	})
}
