// Compatibility tests for listeners. The file of the same name in dev covers otelleasehold.
// A change that breaks them breaks users' programs.

package leasehold_test

import (
	"context"
	"strings"
	"testing"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

// A channelListener has exactly the methods of the manual's listener, so a new required one fails here.
type channelListener chan leasehold.Attempt

type workKey struct{}

func (l channelListener) OnAttempt(context.Context, leasehold.Attempt) any { return "data" }
func (l channelListener) OnAcquired(attempt leasehold.Attempt)             { l <- attempt }
func (l channelListener) OnFailed(attempt leasehold.Attempt)               { l <- attempt }
func (l channelListener) OnEnded(attempt leasehold.Attempt)                { l <- attempt }

func (l channelListener) WorkContext(ctx context.Context, attempt leasehold.Attempt) context.Context {
	return context.WithValue(ctx, workKey{}, attempt.Data)
}

func TestCompatibilityListener(t *testing.T) {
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
