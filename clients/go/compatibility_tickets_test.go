// Compatibility tests for detached locks and their tickets.
// A change that breaks them breaks users' programs.

package leasehold_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

func TestCompatibilityDetachAndResume(t *testing.T) {
	ctx, client, worker := twoClients(t)
	first := granted(t)(client.Lock(ctx, "a", leasehold.WithSilence(time.Hour)))

	ticket := must(first.Detach(ctx, time.Hour))
	wantEqual(t, strings.HasPrefix(ticket, "lh1."), true)
	wantError(t, errorOf(worker.TryLock(ctx, "a")), leasehold.ErrBusy)

	second := granted(t)(worker.Resume(ctx, ticket))
	wantEqual(t, second.Name(), "a")
	wantEqual(t, second.Token() > first.Token(), true)
	wantError(t, second.Release(), nil)
	granted(t)(client.TryLock(ctx, "a"))
}

func TestCompatibilityTicketIsUnderstood(t *testing.T) {
	// A job queue may keep a ticket across upgrades. The lock of this one no longer exists.
	const ticket = "lh1.W1tbIm9yZGVyOjciLCI0Mzc3MDcxMjc3MWZmOTg4MGUyNjAwZGZkZjQ3MWE5" +
		"YSIsMTc5ODQyMTQ3Njg0MTE4Nl1dLHsidSI6IjM5ZGQwMzU1In1d.a55a3081"
	ctx, client, _ := twoClients(t)

	var lost *leasehold.LostError
	wantEqual(t, errors.As(errorOf(client.Resume(ctx, ticket)), &lost), true)
	wantEqual(t, lost.Reason, leasehold.ReasonStore)
	wantError(t, errorOf(client.Resume(ctx, ticket[:len(ticket)-1])), leasehold.ErrInvalid)
}

func TestCompatibilityTicketOutlastsAFailure(t *testing.T) {
	ctx, client, worker := twoClients(t)
	ticket := must(granted(t)(client.Lock(ctx, "a")).Detach(ctx, time.Hour))
	options := []leasehold.Option{leasehold.WithKeepOnFailure(), leasehold.WithTimeout(time.Minute)}
	resumeAgain := func(ctx context.Context, _ *leasehold.Hold) error { return errorOf(client.Resume(ctx, ticket)) }
	succeed := func(context.Context, *leasehold.Hold) error { return nil }

	wantError(t, worker.DoResumed(ctx, ticket, resumeAgain, options...), leasehold.ErrBusy)
	wantError(t, worker.DoResumed(ctx, ticket, succeed, options...), nil)
	wantError(t, worker.DoResumed(ctx, ticket, succeed, options...), leasehold.ErrLost)
}
