package main

// The code of the fencing guide for Redis. The teller has that for SQL.

import (
	"context"
	"strconv"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/redis/go-redis/v9"
)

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
