// Compatibility tests for locks of every kind, their options and their loss.
// A change that breaks them breaks users' programs.

package leasehold_test

import (
	"context"
	"errors"
	"iter"
	"os"
	"path/filepath"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

func TestCompatibilityLockWithAllOptions(t *testing.T) {
	ctx, client, rival := twoClients(t)
	options := []leasehold.Option{
		leasehold.WithTimeout(time.Hour), leasehold.WithTTL(time.Hour), leasehold.WithMaxHold(time.Hour),
		leasehold.WithMinHold(time.Hour), leasehold.WithLockDelay(time.Second), leasehold.WithReplicas(0),
		leasehold.WithLabel("mine"),
	}
	var first *leasehold.Hold

	wantError(t, client.Do(ctx, "a", func(ctx context.Context, hold *leasehold.Hold) error {
		first = hold
		wantEqual(t, hold.Name(), "a")
		wantEqual(t, len(hold.Claim()), 32)
		wantEqual(t, hold.Left() > time.Hour/2, true)
		wantError(t, errorOf(rival.TryLock(ctx, "a")), leasehold.ErrBusy)
		return errors.Join(hold.Check(), hold.Context().Err(), hold.SetMinHold(ctx, 0))
	}, options...), nil)

	wantError(t, first.Check(), leasehold.ErrLost)
	wantError(t, first.Release(), nil)
	second := granted(t)(rival.Lock(ctx, "a", leasehold.WithTimeout(testkit.Limit)))
	wantEqual(t, second.Token() > first.Token(), true)
	wantError(t, second.Do(ctx, func(context.Context, *leasehold.Hold) error { return os.ErrExist }), os.ErrExist)
}

func TestCompatibilityDefaultsAndDeadlock(t *testing.T) {
	t.Parallel()
	defaults := leasehold.WithDefaults(leasehold.WithTimeout(0), leasehold.WithFsync())
	client := connect(t, "memory:"+t.Name(), defaults)

	err := client.Do(t.Context(), "a", func(ctx context.Context, _ *leasehold.Hold) error {
		wantError(t, errorOf(client.Lock(ctx, "a", leasehold.WithoutFsync())), leasehold.ErrBusy)
		return errorOf(client.Lock(ctx, "a", leasehold.WithoutFsync(), leasehold.WithoutTimeout()))
	}, leasehold.WithoutFsync())

	wantError(t, err, leasehold.ErrDeadlock)
}

func TestCompatibilityOtherLockTypes(t *testing.T) {
	ctx, client, rival := twoClients(t)

	permits := granted(t)(client.Semaphore(ctx, "s", 2, leasehold.WithPermits(2)))
	wantError(t, errorOf(rival.Semaphore(ctx, "s", 2, noWait)), leasehold.ErrBusy)
	wantEqual(t, must(client.Resize(ctx, "s", 3)), 2)
	wantError(t, permits.Release(), nil)

	writer := granted(t)(client.WriteLock(ctx, "rw"))
	wantError(t, errorOf(rival.ReadLock(ctx, "rw", noWait)), leasehold.ErrBusy)
	wantError(t, writer.Downgrade(ctx), nil)
	wantError(t, errorOf(rival.LockAll(ctx, []string{"rw"}, leasehold.WithShared(false), noWait)), leasehold.ErrBusy)
	set := granted(t)(rival.LockAll(ctx, []string{"rw", "other"}, leasehold.WithShared(true)))
	wantEqual(t, len(set.Tokens()), 2)
	wantEqual(t, set.Token(), set.Tokens()["rw"])
}

func TestCompatibilityHoldersAndWaiters(t *testing.T) {
	t.Parallel()
	ctx, url := t.Context(), "sqlite:"+filepath.Join(filepath.Dir(socketPath(t)), "locks.db")
	client, rival := connect(t, url, leasehold.WithClientLabel("ours")), connect(t, url, leasehold.WithClientLabel("rival"))
	hold := granted(t)(client.Semaphore(ctx, "a", 2, leasehold.WithPermits(2), leasehold.WithTTL(time.Hour)))
	waited := make(chan error)
	go func() { waited <- errorOf(rival.Semaphore(ctx, "a", 2)) }()
	untilWaiters(t, client, "a", 1)

	lock := must[[]leasehold.LockInfo](client.List(ctx))[0]
	wantError(t, hold.Release(), nil)
	wantError(t, receive(t, waited), nil)

	holder := lock.Holders[0]
	wantEqual(t, holder, leasehold.ClaimInfo{
		Claim: hold.Claim(), Foreign: "", Token: hold.Token(), State: "live", Host: holder.Host, PID: os.Getpid(),
		Program: holder.Program, Label: "ours", Permits: 2, Since: holder.Since, LeaseLeft: holder.LeaseLeft,
	})
	wantEqual(t, holder.Host != "" && holder.Program != "" && holder.Since < holder.LeaseLeft, true)
	wantEqual(t, lock.Name+" "+lock.Waiters[0].Label, "a rival")
	wantEqual(t, lock.Permits, 2)
}

func TestCompatibilityElectionAndLoss(t *testing.T) {
	ctx, client, rival := twoClients(t)
	election := must[*leasehold.Election](client.Election("a", leasehold.WithLabel("here")), nil)
	next, stop := iter.Pull2(election.Watch(ctx))
	defer stop()
	leader, err, _ := next()
	wantError(t, err, nil)
	wantEqual(t, leader, nil)

	term := granted(t)(election.Lead(ctx))
	leader, err, _ = next()
	wantError(t, err, nil)
	wantEqual(t, leader.Claim, term.Claim())
	wantEqual(t, must(election.Leader(ctx)).Claim, term.Claim())

	wantEqual(t, must(rival.Revoke(ctx, "a")), 1)
	receive(t, term.Context().Done())
	var lost *leasehold.LostError
	wantEqual(t, errors.As(context.Cause(term.Context()), &lost), true)
	wantEqual(t, lost.Name+" "+string(lost.Reason), "a revoked")
	wantError(t, lost.Unwrap(), leasehold.ErrLost)
	wantError(t, term.Release(), leasehold.ErrLost)
}
