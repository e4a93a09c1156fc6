// A change that breaks this program breaks programs of users. It uses what the module offered at commit
// b395537d beyond released_3c8d29ff_test.go, and passes with the module and the binary of that commit. It
// never loses an assertion. The program of the same name in dev fences transactions.

package leasehold_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

func TestReleasedB395537dFencedValue(t *testing.T) {
	ctx, client, _ := twoClients(t)
	hold := granted(t)(client.LockAll(ctx, []string{"a", "b"}))
	var rejection error
	var eval leasehold.EvalFunc = func(_ context.Context, _ string, keys []string, args ...any) (string, error) {
		return fmt.Sprint(keys, args[0]), rejection
	}
	value := leasehold.FencedValue(hold.FenceValue(eval, "stock")).ForLock("b")

	wantEqual(t, must(value.Get(ctx)), fmt.Sprint("[stock stock:fence]", hold.Tokens()["b"]))
	wantError(t, value.Set(ctx, 1), nil)

	rejection = errors.New("STALE a newer holder of the lock has written this value")
	err := value.Set(ctx, 2)

	var lost *leasehold.LostError
	wantError(t, err, leasehold.ErrStale)
	wantError(t, err, leasehold.ErrLost)
	wantEqual(t, errors.As(err, &lost) && lost.Reason == leasehold.ReasonStale, true)
}

func TestReleasedB395537dTicketOutlastsAFailure(t *testing.T) {
	ctx, client, worker := twoClients(t)
	ticket := must(granted(t)(client.Lock(ctx, "a")).Detach(ctx, time.Hour))
	options := []leasehold.Option{leasehold.WithKeepOnFailure(), leasehold.WithTimeout(time.Minute)}
	resumeAgain := func(ctx context.Context, _ *leasehold.Hold) error { return errorOf(client.Resume(ctx, ticket)) }
	succeed := func(context.Context, *leasehold.Hold) error { return nil }

	wantError(t, worker.DoResumed(ctx, ticket, resumeAgain, options...), leasehold.ErrBusy)
	wantError(t, worker.DoResumed(ctx, ticket, succeed, options...), nil)
	wantError(t, worker.DoResumed(ctx, ticket, succeed, options...), leasehold.ErrLost)
}

func TestReleasedB395537dCredentialProvider(t *testing.T) {
	var provider leasehold.CredentialProvider = func(context.Context) (user, password string, err error) {
		return "unknown", "wrong", nil
	}
	client := connect(t, "redis://"+testkit.NewRedis(t).Addr, leasehold.WithCredentials(provider))

	wantError(t, client.Ping(t.Context()), leasehold.ErrPermission)
}
