package dev

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
	"github.com/redis/go-redis/v9"
)

func TestAHoldOutlastsARotatedPasswordAndAFailedProvider(t *testing.T) {
	ctx, server := t.Context(), testkit.NewRedis(t)
	admin := redis.NewClient(&redis.Options{Addr: server.Addr})
	defer admin.Close()

	var password atomic.Value
	var failsOnce atomic.Bool
	rotate := func(next string) {
		password.Store(next)
		ok(t, admin.Do(ctx, "ACL", "SETUSER", "app", "on", "resetpass", ">"+next, "~*", "&*", "+@all").Err())
		ok(t, admin.Do(ctx, "CLIENT", "KILL", "USER", "app").Err())
	}
	provider := func(context.Context) (string, string, error) {
		if failsOnce.Swap(false) {
			return "", "", errors.New("the vault is sealed")
		}
		return "app", password.Load().(string), nil
	}

	rotate("first")
	hold, err := connect(t, server.URL(), leasehold.WithCredentials(provider)).Lock(ctx, "a", leasehold.WithTTL(time.Minute))
	ok(t, err)

	failsOnce.Store(true)
	rotate("second/@%")

	testkit.Until(t, "the agent logs in", func() bool { return strings.Contains(admin.ClientList(ctx).Val(), "user=app") })
	ok(t, hold.Release())
	testkit.Until(t, "the lock is free", func() bool { return admin.Exists(ctx, "leasehold:a").Val() == 0 })
}
