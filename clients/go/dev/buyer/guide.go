package main

// The code of the fencing guide.

import (
	"context"
	"database/sql"
	"strconv"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/redis/go-redis/v9"
)

func guideForSQL(ctx context.Context, client *leasehold.Client, db *sql.DB) error {
	err := client.Do(ctx, "account:7", func(ctx context.Context, hold *leasehold.Hold) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()

		if err := hold.FencePostgres(ctx, tx); err != nil {
			return err
		}
		if err := withdraw(ctx, tx); err != nil {
			return err
		}
		return tx.Commit()
	})
	return err
}

func withdraw(ctx context.Context, tx *sql.Tx) error {
	_, err := tx.ExecContext(ctx, "UPDATE account SET balance = balance - 10")
	return err
}

func guideForRedis(ctx context.Context, client *leasehold.Client, rdb *redis.Client) error {
	eval := func(ctx context.Context, script string, keys []string, args ...any) (string, error) {
		return rdb.Eval(ctx, script, keys, args...).Text()
	}

	err := client.Do(ctx, "account:7", func(ctx context.Context, hold *leasehold.Hold) error {
		balance := hold.FenceValue(eval, "balance:7")
		text, err := balance.Get(ctx)
		if err != nil {
			return err
		}

		cents, err := strconv.Atoi(text)
		if err != nil {
			return err
		}
		return balance.Set(ctx, cents-10)
	})
	return err
}
