// Compatibility tests for fenced values. The program dev/compatibility fences transactions.
// A change that breaks them breaks users' programs.

package leasehold_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

func TestCompatibilityFencedValue(t *testing.T) {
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
