//go:build long

package main

import (
	"context"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/jmoiron/sqlx"
	_ "github.com/lib/pq"
)

func init() { layers["sqlx"] = openSQLX }

// sqlxLayer differs from database/sql only in its example, and in its driver for PostgreSQL.
type sqlxLayer struct {
	sqlLayer
	wrapped *sqlx.DB
}

func openSQLX(s server) layer {
	db := sqlx.MustOpen(string(s.database), s.source)
	return sqlxLayer{sqlLayer{db.DB, fenceFor(s.database)}, db}
}

func (l sqlxLayer) example(ctx context.Context, client locker) error {
	db := l.wrapped
	fence := l.fence

	err := client.Do(ctx, "account:7", func(ctx context.Context, hold *leasehold.Hold) error {
		tx, err := db.BeginTxx(context.WithoutCancel(ctx), nil)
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
