//go:build long

package main

import (
	"context"
	"database/sql"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/mysqldialect"
	"github.com/uptrace/bun/dialect/pgdialect"
	"github.com/uptrace/bun/driver/pgdriver"
)

func init() { layers["bun"] = openBun }

type bunLayer struct {
	db       *bun.DB
	database leasehold.Database
}

func openBun(s server) layer {
	if s.database == leasehold.MySQL {
		return bunLayer{bun.NewDB(must(sql.Open(s.driver, s.source)), mysqldialect.New()), s.database}
	}

	// Bun's driver rejects any other encoding, and does not ask for this one by itself.
	utf8 := pgdriver.WithConnParams(map[string]any{"client_encoding": "UTF8"})
	pool := sql.OpenDB(pgdriver.NewConnector(pgdriver.WithDSN(s.source), utf8))
	return bunLayer{bun.NewDB(pool, pgdialect.New()), s.database}
}

func (l bunLayer) example(ctx context.Context, client locker) error {
	db := l.db
	fence := fenceFor(l.database)

	err := client.Do(ctx, "account:7", func(ctx context.Context, hold *leasehold.Hold) error {
		return db.RunInTx(context.WithoutCancel(ctx), nil, func(ctx context.Context, tx bun.Tx) error {
			if err := fence(hold, ctx, tx); err != nil {
				return err
			}
			return withdraw(ctx, tx)
		})
	})
	return err
}

func (l bunLayer) transaction(ctx context.Context, work func(handle) error) error {
	return l.db.RunInTx(ctx, nil, func(ctx context.Context, tx bun.Tx) error {
		return work(handleOf(ctx, tx, func(hold *leasehold.Hold) error { return fenceFor(l.database)(hold, ctx, tx) }))
	})
}

// outside uses the general form, since the pool is no leasehold.Tx.
func (l bunLayer) outside(ctx context.Context, work func(handle) error) error {
	fence := func(hold *leasehold.Hold) error { return hold.Fence(l.database, execWith(ctx, l.db)) }
	return work(handleOf(ctx, l.db, fence))
}
