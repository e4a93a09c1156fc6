// A change that breaks this program breaks programs of users. It uses what the module offered at commit
// 3c8d29ff beyond released_b25a8772_test.go, and passes with the module and the binary of that commit. It
// never loses an assertion. The file of the same name in dev covers otelleasehold.

package leasehold_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/embedded"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

// The published module with the binaries calls this function, so its signature must stay.
var _ func(gzipped, sha256 string) = embedded.Register

func TestReleased3c8d29ffDetachAndResume(t *testing.T) {
	ctx, client, worker := twoClients(t)
	first := granted(t)(client.Lock(ctx, "a", leasehold.WithSilence(time.Hour)))

	ticket := must(first.Detach(ctx, time.Hour))
	wantEqual(t, strings.HasPrefix(ticket, "lh1."), true)
	wantError(t, errorOf(worker.TryLock(ctx, "a")), leasehold.ErrBusy)

	second := granted(t)(worker.Resume(ctx, ticket))
	wantEqual(t, second.Name(), "a")
	wantEqual(t, second.Token(), first.Token())
	wantError(t, second.Release(), nil)
	granted(t)(client.TryLock(ctx, "a"))
}

func TestReleased3c8d29ffTicketIsUnderstood(t *testing.T) {
	// This release has issued the ticket, for a lock that no longer exists.
	const ticket = "lh1.W1tbIm9yZGVyOjciLCI0Mzc3MDcxMjc3MWZmOTg4MGUyNjAwZGZkZjQ3MWE5" +
		"YSIsMTc5ODQyMTQ3Njg0MTE4Nl1dLHsidSI6IjM5ZGQwMzU1In1d.a55a3081"
	ctx, client, _ := twoClients(t)

	var lost *leasehold.LostError
	wantEqual(t, errors.As(errorOf(client.Resume(ctx, ticket)), &lost), true)
	wantEqual(t, lost.Reason, leasehold.ReasonStore)
	wantError(t, errorOf(client.Resume(ctx, ticket[:len(ticket)-1])), leasehold.ErrInvalid)
}

func TestReleased3c8d29ffMemoryClientsExcludeEachOther(t *testing.T) {
	granted(t)(connect(t, "memory:").Lock(t.Context(), "a"))

	wantError(t, errorOf(connect(t, "memory:").TryLock(t.Context(), "a")), leasehold.ErrBusy)
}

// A channelListener has exactly the methods that a Listener needed in this release.
type channelListener chan leasehold.Attempt

type workKey struct{}

func (l channelListener) OnAttempt(context.Context, leasehold.Attempt) any { return "data" }
func (l channelListener) OnAcquired(attempt leasehold.Attempt)             { l <- attempt }
func (l channelListener) OnFailed(attempt leasehold.Attempt)               { l <- attempt }
func (l channelListener) OnEnded(attempt leasehold.Attempt)                { l <- attempt }

func (l channelListener) WorkContext(ctx context.Context, attempt leasehold.Attempt) context.Context {
	return context.WithValue(ctx, workKey{}, attempt.Data)
}

func TestReleased3c8d29ffListener(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	events := make(channelListener, 8)
	client := connect(t, testkit.NewRedis(t).URL(), leasehold.WithListener(events))

	hold := granted(t)(client.Lock(ctx, "a"))
	wantEqual(t, receive(t, events).Outcome, "granted")
	wantEqual(t, hold.Context().Value(workKey{}), "data")

	wantError(t, errorOf(client.TryLock(ctx, "a")), leasehold.ErrBusy)
	wantEqual(t, receive(t, events).Outcome, "held")

	wantError(t, hold.Release(), nil)
	ended := receive(t, events)
	wantEqual(t, strings.Join(ended.Names, ","), "a")
	wantEqual(t, ended.Kind, "mutex")
	wantEqual(t, ended.Token, hold.Token())
	wantEqual(t, ended.Outcome, "released")
	wantEqual(t, ended.Reason, "")
	wantEqual(t, ended.WaitTime > 0 && ended.HoldTime >= 0 && ended.ReleaseTime >= 0, true)
}

func TestReleased3c8d29ffReasonSilence(t *testing.T) {
	wantEqual(t, leasehold.ReasonSilence, "silence")
}
