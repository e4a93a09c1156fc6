package leasehold_test

import (
	"context"
	"iter"
	"os"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

func TestSemaphoreCountsPermitsAndCanBeResized(t *testing.T) {
	ctx, client, rival := twoClients(t)
	granted(t)(client.Semaphore(ctx, "a", 3, leasehold.WithPermits(2)))

	wantError(t, errorOf(rival.Semaphore(ctx, "a", 3, leasehold.WithPermits(2), noWait)), leasehold.ErrBusy)
	granted(t)(rival.Semaphore(ctx, "a", 3, noWait))
	wantError(t, errorOf(rival.Semaphore(ctx, "a", 3, noWait)), leasehold.ErrBusy)
	wantEqual(t, must(client.Resize(ctx, "a", 4)), 3)
	granted(t)(rival.Semaphore(ctx, "a", 4, noWait))
	wantEqual(t, must(client.Resize(ctx, "unused", 4)), 0)
}

func TestDowngradedWriterAdmitsReadersButNoWriter(t *testing.T) {
	ctx, client, rival := twoClients(t)
	writer := granted(t)(client.WriteLock(ctx, "a"))
	wantError(t, errorOf(rival.ReadLock(ctx, "a", noWait)), leasehold.ErrBusy)

	wantError(t, writer.Downgrade(ctx), nil)

	wantError(t, granted(t)(rival.ReadLock(ctx, "a", noWait)).Release(), nil)
	wantError(t, errorOf(rival.WriteLock(ctx, "a", noWait)), leasehold.ErrBusy)
	wantError(t, writer.Release(), nil)
	wantError(t, writer.Downgrade(ctx), leasehold.ErrLost)
}

func TestLockAllTakesAllOrNone(t *testing.T) {
	ctx, client, rival := twoClients(t)
	blocker := granted(t)(rival.Lock(ctx, "b"))
	wantError(t, errorOf(client.LockAll(ctx, []string{"b", "a"}, noWait)), leasehold.ErrBusy)
	wantError(t, granted(t)(rival.Lock(ctx, "a")).Release(), nil)
	wantError(t, blocker.Release(), nil)

	hold := granted(t)(client.LockAll(ctx, []string{"b", "a", "b"}))

	wantEqual(t, len(hold.Tokens()), 2)
	wantEqual(t, hold.Token(), hold.Tokens()["b"])
	for name, token := range hold.Tokens() {
		testkit.Until(t, "the store shows the token", func() bool { return must(rival.Inspect(ctx, name)).Holders[0].Token == token })
	}
}

func TestLockAllTakesReadLocks(t *testing.T) {
	ctx, client, rival := twoClients(t)

	granted(t)(client.LockAll(ctx, []string{"a", "b"}, leasehold.WithShared(true)))

	granted(t)(rival.ReadLock(ctx, "a", noWait))
	wantError(t, errorOf(rival.WriteLock(ctx, "b", noWait)), leasehold.ErrBusy)
}

func TestLossOfOneNameKeepsTheOthersUntilTheRelease(t *testing.T) {
	ctx, client, rival := twoClients(t)
	hold := granted(t)(client.LockAll(ctx, []string{"a", "b"}))

	must(rival.Revoke(ctx, "a"))
	receive(t, hold.Context().Done())

	wantError(t, errorOf(rival.TryLock(ctx, "b")), leasehold.ErrBusy)
	wantLoss(t, hold, leasehold.ReasonRevoked)
	wantError(t, receive(t, lockLater(ctx, rival, "b")), nil)
}

func TestLostHoldThatIsNeverReleasedExpires(t *testing.T) {
	ctx, client, rival := twoClients(t)
	granted(t)(client.LockAll(ctx, []string{"a", "b"}, leasehold.WithTTL(5*time.Second)))

	must(rival.Revoke(ctx, "a"))

	wantError(t, receive(t, lockLater(ctx, rival, "b")), nil)
}

func TestInspectDescribesHoldersAndWaiters(t *testing.T) {
	ctx, client, rival := twoClients(t)
	hold := granted(t)(client.Lock(ctx, "a", leasehold.WithLabel("job 7")))
	lockLater(ctx, rival, "a")
	untilWaiters(t, rival, "a", 1)

	var holder leasehold.ClaimInfo
	testkit.Until(t, "the label appears", func() bool {
		holder = must(rival.Inspect(ctx, "a")).Holders[0]
		return holder.Label == "job 7"
	})

	wantEqual(t, holder.Token, hold.Token())
	wantEqual(t, holder.Claim, hold.Claim())
	wantEqual(t, holder.PID, os.Getpid())
	wantEqual(t, holder.State, "live")
	wantEqual(t, holder.LeaseLeft > time.Second && holder.LeaseLeft <= 31*time.Second, true)
}

func TestWatchFollowsTheLeaderAcrossARestartOfTheAgent(t *testing.T) {
	ctx, client, rival := twoClients(t)
	watching, cancel := context.WithTimeout(ctx, testkit.Limit)
	next, stop := iter.Pull2(client.Election("e").Watch(watching))
	defer stop()
	untilLeader := func(label string) {
		t.Helper()
		for {
			leader, err, _ := next()
			wantError(t, err, nil)
			if leader == nil && label == "" || leader != nil && leader.Label == label && label != "" {
				return
			}
		}
	}
	untilLeader("")

	term := granted(t)(rival.Election("e", leasehold.WithLabel("first")).Lead(ctx))
	untilLeader("first")
	wantEqual(t, must(client.Election("e").Leader(ctx)).Token, term.Token())
	wantError(t, client.OwnAgent().Kill(), nil)
	wantError(t, term.Release(), nil)
	untilLeader("")
	granted(t)(rival.Election("e", leasehold.WithLabel("second")).Lead(ctx))
	untilLeader("second")

	cancel()
	var last error
	for _, err, ok := next(); ok; _, err, ok = next() {
		last = err
	}
	wantError(t, last, context.Canceled)
}
