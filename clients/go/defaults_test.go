package leasehold_test

// A client's defaults for the options of its locks, as the agent gets them.

import (
	"fmt"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

// clientWithDefaults has an agent that rejects each request, with its options as the message.
func clientWithDefaults(t *testing.T) *leasehold.Client {
	defaults := leasehold.WithDefaults(
		leasehold.WithTimeout(24*time.Hour), leasehold.WithTTL(2*time.Second), leasehold.WithMaxHold(3*time.Second),
		leasehold.WithMinHold(4*time.Second), leasehold.WithSilence(5*time.Second), leasehold.WithFsync(),
	)

	return connect(t, "memory:", defaults, withScriptedAgent(t, func(request fields) []fields {
		wait, _ := request["wait_ms"].(float64)
		options := fmt.Sprintf("%.0fh", wait/float64(time.Hour.Milliseconds()))
		if request["wait_ms"] == nil {
			options = "unlimited"
		}

		for _, name := range []string{"ttl_ms", "max_hold_ms", "min_hold_ms", "silence_ms", "fsync"} {
			if value := request[name]; value != nil && value != 0.0 {
				options += fmt.Sprint(" ", value)
			}
		}
		return []fields{{"error": "config", "message": options}}
	}))
}

func wantOptions(t *testing.T, err error, options string) {
	t.Helper()
	wantEqual(t, fmt.Sprint(err), "leasehold: "+options)
}

func TestEveryKindOfLockHasTheDefaults(t *testing.T) {
	ctx, client := t.Context(), clientWithDefaults(t)

	for _, err := range []error{
		errorOf(client.Lock(ctx, "a")),
		errorOf(client.Semaphore(ctx, "a", 2)),
		errorOf(client.ReadLock(ctx, "a")),
		errorOf(client.LockAll(ctx, []string{"a", "b"})),
		errorOf(client.Pool(ctx, "a", []string{"red"})),
	} {
		wantOptions(t, err, "24h 2000 3000 4000 5000 true")
	}
	wantOptions(t, errorOf(client.TryLock(ctx, "a")), "0h 2000 3000 4000 5000 true")
}

func TestALockOverridesEachDefault(t *testing.T) {
	_, err := clientWithDefaults(t).Lock(t.Context(), "a",
		leasehold.WithoutTimeout(), leasehold.WithTTL(7*time.Second), leasehold.WithMaxHold(0),
		leasehold.WithMinHold(0), leasehold.WithSilence(0), leasehold.WithoutFsync())

	wantOptions(t, err, "unlimited 7000")
}

func TestAnElectionAndAResumeIgnoreDefaultsForShortWork(t *testing.T) {
	ctx, client := t.Context(), clientWithDefaults(t)

	wantOptions(t, errorOf(client.Election("a").Lead(ctx)), "unlimited 2000 true")
	wantOptions(t, errorOf(client.Election("a", leasehold.WithMaxHold(time.Second)).Lead(ctx)), "unlimited 2000 1000 true")
	wantOptions(t, errorOf(client.Resume(ctx, "ticket")), "unlimited")
}

func TestConnectRejectsAWrongDefault(t *testing.T) {
	for _, wrong := range []leasehold.Option{leasehold.WithTTL(-1), leasehold.WithPermits(2), leasehold.WithShared(true)} {
		wantError(t, errorOf(leasehold.Connect("memory:", leasehold.WithDefaults(wrong))), leasehold.ErrInvalid)
	}
}
