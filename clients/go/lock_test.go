package leasehold_test

import (
	"context"
	"errors"
	"math"
	"os"
	"path/filepath"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

func TestMutexExcludesOthersAndTokensRise(t *testing.T) {
	ctx, client, rival := twoClients(t)
	first := granted(t)(client.Lock(ctx, "a"))

	wantError(t, errorOf(rival.TryLock(ctx, "a")), leasehold.ErrBusy)
	wantError(t, errorOf(client.TryLock(ctx, "a")), leasehold.ErrBusy)
	wantError(t, first.Release(), nil)
	second := granted(t)(rival.TryLock(ctx, "a"))

	wantEqual(t, second.Token() > first.Token(), true)
	wantError(t, first.Release(), nil)
	wantError(t, first.Check(), leasehold.ErrLost)
	wantError(t, context.Cause(first.Context()), context.Canceled)
	wantError(t, second.Release(), nil)
}

func TestContextOfLockBoundsOnlyTheWait(t *testing.T) {
	ctx, client, rival := twoClients(t)
	type key struct{}
	waiting, cancel := context.WithCancel(context.WithValue(ctx, key{}, "value"))
	hold := granted(t)(client.Lock(waiting, "a"))

	cancel()

	wantError(t, hold.Context().Err(), nil)
	wantEqual(t, hold.Context().Value(key{}), "value")
	wantError(t, errorOf(rival.TryLock(ctx, "a")), leasehold.ErrBusy)
	wantError(t, hold.Release(), nil)
	granted(t)(rival.TryLock(ctx, "a"))
	wantError(t, errorOf(client.Lock(waiting, "b")), context.Canceled)
}

func TestDeadlineOfContextAlsoMatchesBusy(t *testing.T) {
	ctx, client, rival := twoClients(t)
	granted(t)(rival.Lock(ctx, "a"))
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()

	_, err := client.Lock(ctx, "a")

	wantError(t, err, context.DeadlineExceeded)
	wantError(t, err, leasehold.ErrBusy)
	wantEqual(t, errors.Is(err, leasehold.ErrUnavailable), false)
}

func TestCancelledWaitLeavesTheQueue(t *testing.T) {
	ctx, client, rival := twoClients(t)
	granted(t)(rival.Lock(ctx, "a"))
	ctx, cancel := context.WithCancel(ctx)
	waiter := lockLater(ctx, client, "a")
	untilWaiters(t, rival, "a", 1)

	cancel()

	wantError(t, receive(t, waiter), context.Canceled)
	untilWaiters(t, rival, "a", 0)
}

func TestLongestDurationsDoNotOverflow(t *testing.T) {
	ctx, client, _ := twoClients(t)
	ctx, cancel := context.WithDeadline(ctx, time.Now().AddDate(500, 0, 0))
	defer cancel()

	hold := granted(t)(client.Lock(ctx, "a", leasehold.WithTimeout(math.MaxInt64), leasehold.WithMaxHold(math.MaxInt64)))

	wantError(t, hold.Release(), nil)
}

func TestDoCancelsWorkAndStillReleasesWhenTheCallerCancels(t *testing.T) {
	ctx, client, rival := twoClients(t)
	caller, cancel := context.WithCancel(ctx)

	err := client.Do(caller, "a", func(work context.Context, _ *leasehold.Hold) error {
		cancel()
		receive(t, work.Done())
		wantError(t, errorOf(rival.TryLock(ctx, "a")), leasehold.ErrBusy)
		return work.Err()
	})

	wantEqual(t, err, context.Canceled)
	granted(t)(rival.TryLock(ctx, "a"))
}

func TestDoReportsBothTheLossAndTheErrorOfTheWork(t *testing.T) {
	ctx, client, rival := twoClients(t)
	own := errors.New("own")

	err := client.Do(ctx, "a", func(work context.Context, _ *leasehold.Hold) error {
		child, cancel := context.WithCancel(work)
		defer cancel()
		wantEqual(t, must(rival.Revoke(ctx, "a")), 1)
		receive(t, child.Done())
		wantError(t, context.Cause(child), leasehold.ErrLost)
		return own
	})

	wantError(t, err, own)
	wantError(t, err, leasehold.ErrLost)
}

func TestMaxHoldEndsTheHold(t *testing.T) {
	ctx, client, _ := twoClients(t)

	wantLoss(t, granted(t)(client.Lock(ctx, "a", leasehold.WithMaxHold(2*time.Second))), leasehold.ReasonMaxHold)
}

func TestSilenceFreesOnlyAHoldThatStandsStill(t *testing.T) {
	ctx, client, rival := twoClients(t)
	hold := granted(t)(client.Lock(ctx, "a", leasehold.WithTTL(6*time.Second), leasehold.WithSilence(time.Millisecond)))
	time.Sleep(7 * time.Second)
	wantError(t, hold.Check(), nil)

	resume := hold.StandStill()
	_, err := rival.Lock(ctx, "a", leasehold.WithTimeout(time.Minute))
	resume()

	wantError(t, err, nil)
	wantError(t, hold.Check(), leasehold.ErrLost)
}

func TestMaxHoldThatIsTooShortToUseFails(t *testing.T) {
	ctx, client, _ := twoClients(t)

	hold, err := client.Lock(ctx, "a", leasehold.WithMaxHold(1))

	if err == nil { // its millisecond sufficed
		wantLoss(t, hold, leasehold.ReasonMaxHold)
	} else {
		wantError(t, err, leasehold.ErrLost)
	}
}

func TestMinHoldKeepsAReleasedLockInCooldown(t *testing.T) {
	ctx, client, rival := twoClients(t)
	byOption := granted(t)(client.Lock(ctx, "a", leasehold.WithTTL(time.Hour), leasehold.WithMinHold(time.Hour)))
	byMethod := granted(t)(client.Lock(ctx, "b", leasehold.WithTTL(time.Hour)))
	wantError(t, byMethod.SetMinHold(ctx, time.Hour), nil)

	for _, hold := range []*leasehold.Hold{byOption, byMethod} {
		wantError(t, hold.Release(), nil)
		wantError(t, errorOf(rival.TryLock(ctx, hold.Name())), leasehold.ErrBusy)
	}
}

func TestLockDelayKeepsALostLockInCooldown(t *testing.T) {
	ctx, client, rival := twoClients(t)

	granted(t)(client.Lock(ctx, "a", leasehold.WithMaxHold(2*time.Second), leasehold.WithLockDelay(10*time.Minute)))

	testkit.Until(t, "the lock is in cooldown", func() bool {
		holders := must(rival.Inspect(ctx, "a")).Holders
		return len(holders) == 1 && holders[0].State == "cooldown"
	})
}

func TestCloseCancelsWaitsAndKeepsHolds(t *testing.T) {
	ctx, client, rival := twoClients(t)
	hold := granted(t)(client.Lock(ctx, "a"))
	granted(t)(rival.Lock(ctx, "b"))
	waiter := lockLater(ctx, client, "b")
	untilWaiters(t, rival, "b", 1)

	wantError(t, client.Close(), nil)

	wantError(t, receive(t, waiter), leasehold.ErrClosed)
	wantError(t, errorOf(client.Lock(ctx, "c")), leasehold.ErrClosed)
	wantError(t, errorOf(rival.TryLock(ctx, "a")), leasehold.ErrBusy)
	wantError(t, hold.Release(), nil)
	untilExited(t, client.OwnAgent())
}

func TestLogHasGrantsLossesAndOtherCapacities(t *testing.T) {
	t.Parallel()
	var log logBuffer
	url, ctx := testkit.NewRedis(t).URL(), t.Context()
	client, rival := connect(t, url, log.option()), connect(t, url)
	granted(t)(rival.Semaphore(ctx, "pool", 2))

	wantError(t, granted(t)(client.Semaphore(ctx, "pool", 5)).Release(), nil)
	hold := granted(t)(client.Lock(ctx, "a"))
	must(rival.Revoke(ctx, "a"))

	wantLoss(t, hold, leasehold.ReasonRevoked)
	log.await(t, `level=DEBUG msg="leasehold: acquired" lock=a token=`)
	log.await(t, `level=DEBUG msg="leasehold: released" lock=pool`)
	log.await(t, `level=WARN msg="leasehold: lost" lock=a`)
	log.await(t, "lock=pool in_use=2 wanted=5")
}

func TestMissingURLIsAnError(t *testing.T) {
	_, err := connect(t, "").Lock(t.Context(), "a")

	wantError(t, err, leasehold.ErrInvalid)
	wantText(t, err.Error(), "LEASEHOLD_URL")
}

func TestDefaultStoreOfASharedAgentWarns(t *testing.T) {
	for _, name := range []string{"HOME", "XDG_STATE_HOME", "XDG_RUNTIME_DIR", "XDG_CONFIG_HOME"} {
		t.Setenv(name, t.TempDir())
	}
	socket := socketPath(t)
	startSharedAgent(t, socket)
	t.Setenv("LEASEHOLD_AGENT", socket)
	var log logBuffer

	granted(t)(connect(t, "", log.option()).Lock(t.Context(), "a"))

	log.await(t, "no store is configured")
}

func TestEnvironmentNamesTheAgentAndARelativeFile(t *testing.T) {
	socket, dir := socketPath(t), filepath.Join(t.TempDir(), "a b?%")
	startSharedAgent(t, socket)
	wantError(t, os.Mkdir(dir, 0o700), nil)
	t.Chdir(dir)
	t.Setenv("LEASEHOLD_AGENT", socket)
	t.Setenv("LEASEHOLD_URL", "sqlite:locks.db")
	client := connect(t, "")

	granted(t)(client.Lock(t.Context(), "a"))

	wantEqual(t, client.OwnAgent(), nil)
	wantError(t, errorOf(os.Stat(filepath.Join(dir, "locks.db"))), nil)
}
