package leasehold_test

import (
	"testing"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

// These tests are not parallel, since all clients of "memory:" share one store.

func TestMemoryClientsExcludeEachOtherAndKeepTheirLabels(t *testing.T) {
	ctx := t.Context()
	first := connect(t, "memory:", leasehold.WithClientLabel("first"))
	second := connect(t, " MEMORY:\n", leasehold.WithClientLabel("second"), leasehold.WithFallback("none"))
	granted(t)(first.Lock(ctx, "a"))
	granted(t)(second.Lock(ctx, "b"))

	wantError(t, errorOf(second.TryLock(ctx, "a")), leasehold.ErrBusy)

	wantEqual(t, must(second.Inspect(ctx, "a")).Holders[0].Label, "first")
	wantEqual(t, must(first.Inspect(ctx, "b")).Holders[0].Label, "second")
}

func TestMemoryStoreLastsUntilItsLastClientIsClosed(t *testing.T) {
	ctx, first, second := t.Context(), connect(t, "memory:"), connect(t, "memory:")
	hold := granted(t)(first.Lock(ctx, "a"))
	agent := first.OwnAgent()

	wantError(t, first.Close(), nil)
	wantError(t, first.Close(), nil)
	wantError(t, errorOf(second.TryLock(ctx, "a")), leasehold.ErrBusy)
	wantError(t, hold.Release(), nil)

	wantError(t, receive(t, lockLater(ctx, second, "a")), nil)
	wantError(t, first.Ping(ctx), leasehold.ErrClosed)
	wantEqual(t, second.OwnAgent(), agent)
	wantError(t, second.Close(), nil)
	untilExited(t, agent)
}
