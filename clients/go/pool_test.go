// The conformance suite has the stale grants, the tickets, and the dead agents of pools.

package leasehold_test

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

func TestPoolGrantsEachMemberOnce(t *testing.T) {
	ctx, client, rival := twoClients(t)
	members := []string{"c", "b", "a", "b"}
	mutex := granted(t)(rival.Lock(ctx, "gpu:a"))

	first := granted(t)(client.Pool(ctx, "gpu", members))
	second := granted(t)(client.Pool(ctx, "gpu", members, noWait))
	busy := errorOf(client.Pool(ctx, "gpu", members, noWait))

	wantEqual(t, min(first.Member(), second.Member()), "b")
	wantEqual(t, max(first.Member(), second.Member()), "c")
	wantEqual(t, first.Name(), "gpu:"+first.Member())
	wantEqual(t, mutex.Member(), "")
	wantError(t, busy, leasehold.ErrBusy)
	wantText(t, busy.Error(), `pool "gpu" (size 3)`)
	wantEqual(t, strings.Join(members, ""), "cbab")
}

func TestDeadlineOfAPoolTakesNoMember(t *testing.T) {
	ctx, client, rival := twoClients(t)
	blocker := granted(t)(rival.Lock(ctx, "gpu:a"))
	brief, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()

	wantError(t, errorOf(client.Pool(brief, "gpu", []string{"a"})), context.DeadlineExceeded)

	wantError(t, blocker.Release(), nil)
	granted(t)(rival.Pool(ctx, "gpu", []string{"a"}, leasehold.WithTimeout(testkit.Limit)))
}

func TestMemberHasTheFenceOfItsMutex(t *testing.T) {
	ctx, client, _ := twoClients(t)
	hold := granted(t)(client.Pool(ctx, "gpu", []string{"a"}))
	value := hold.FenceValue(echoToken, "stock")

	wantEqual(t, must(value.Get(ctx)), strconv.FormatUint(hold.Token(), 10))
	wantError(t, errorOf(value.ForLock("gpu:a").Get(ctx)), nil)
	wantError(t, errorOf(value.ForLock("gpu").Get(ctx)), leasehold.ErrInvalid)
}

func TestListenerSeesTheMemberFromTheGrantOn(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	events := make(channelListener, 8)
	client := connect(t, testkit.NewRedis(t).URL(), leasehold.WithListener(events))

	hold := granted(t)(client.Pool(ctx, "gpu", []string{"a"}))
	wantError(t, errorOf(client.Pool(ctx, "gpu", []string{"a"}, noWait)), leasehold.ErrBusy)
	must(client.Revoke(ctx, "gpu:a"))

	wantLoss(t, hold, leasehold.ReasonRevoked)
	for _, want := range []string{"granted mutex gpu:a", "held mutex gpu", "lost mutex gpu:a"} {
		event := receive(t, events)
		wantEqual(t, event.Outcome+" "+event.Kind+" "+strings.Join(event.Names, ","), want)
	}
}

func TestInvalidPoolIsRejected(t *testing.T) {
	ctx, client, _ := twoClients(t)
	var many []string
	for n := range 4097 {
		many = append(many, strconv.Itoa(n))
	}

	for _, members := range [][]string{nil, {""}, {"\xff"}, {strings.Repeat("x", 512)}, many} {
		wantError(t, errorOf(client.Pool(ctx, "gpu", members)), leasehold.ErrInvalid)
	}
	for _, option := range []leasehold.Option{leasehold.WithPermits(1), leasehold.WithShared(true)} {
		wantError(t, errorOf(client.Pool(ctx, "gpu", []string{"a"}, option)), leasehold.ErrInvalid)
	}

	granted(t)(client.Pool(ctx, "gpu", many[:4096]))
}

func TestSeveralMembersAreGrantedTogetherOrNotAtAll(t *testing.T) {
	ctx, client, rival := twoClients(t)
	members := []string{"c", "b", "a"}
	mutex := granted(t)(rival.Lock(ctx, "gpu:a"))

	hold := granted(t)(client.Pool(ctx, "gpu", members, leasehold.WithCount(2)))
	wantError(t, mutex.Release(), nil)
	busy := errorOf(client.Pool(ctx, "gpu", members, leasehold.WithCount(2), noWait))
	rest := granted(t)(client.Pool(ctx, "gpu", members, leasehold.WithCount(1), leasehold.WithTimeout(testkit.Limit)))

	wantEqual(t, strings.Join(hold.Members(), ","), "b,c")
	wantEqual(t, hold.Member(), "")
	wantEqual(t, hold.Name(), "gpu:b")
	wantEqual(t, len(hold.Tokens()), 2)
	wantError(t, busy, leasehold.ErrBusy)
	wantText(t, busy.Error(), `fewer than 2 members of the pool "gpu" (size 3)`)
	wantEqual(t, strings.Join(rest.Members(), ","), "a")
}

func TestInvalidCountIsRejected(t *testing.T) {
	ctx, client, _ := twoClients(t)

	for _, count := range []int{-1, 0, 3} {
		wantError(t, errorOf(client.Pool(ctx, "gpu", []string{"a", "b", "a"}, leasehold.WithCount(count))), leasehold.ErrInvalid)
	}
	wantError(t, errorOf(client.Lock(ctx, "gpu", leasehold.WithCount(1))), leasehold.ErrInvalid)
}

func TestEachOfSeveralMembersHasItsFence(t *testing.T) {
	ctx, client, _ := twoClients(t)
	hold := granted(t)(client.Pool(ctx, "gpu", []string{"a", "b"}, leasehold.WithCount(2)))
	value := hold.FenceValue(echoToken, "stock")

	for _, name := range []string{"gpu:a", "gpu:b"} {
		wantEqual(t, must(value.ForLock(name).Get(ctx)), strconv.FormatUint(hold.Tokens()[name], 10))
	}
	wantError(t, errorOf(value.Get(ctx)), leasehold.ErrInvalid)
}

func TestTicketResumesSeveralMembers(t *testing.T) {
	ctx, client, worker := twoClients(t)
	members := []string{"a", "b"}
	first := granted(t)(client.Pool(ctx, "gpu", members, leasehold.WithCount(2)))

	ticket := must(first.Detach(ctx, time.Hour))

	wantError(t, errorOf(worker.Pool(ctx, "gpu", members, noWait)), leasehold.ErrBusy)
	hold := granted(t)(worker.Resume(ctx, ticket))
	wantEqual(t, hold.Name(), first.Name())
	isLarger := func(resumed, detached uint64) bool { return resumed > detached }
	wantEqual(t, maps.EqualFunc(hold.Tokens(), first.Tokens(), isLarger), true)
	wantError(t, hold.Release(), nil)
	granted(t)(client.Pool(ctx, "gpu", members, leasehold.WithCount(2), noWait))
}

func TestListenerSeesTheLossOfSeveralMembers(t *testing.T) {
	t.Parallel()
	events := make(channelListener, 8)
	client := connect(t, testkit.NewRedis(t).URL(), leasehold.WithListener(events))
	hold := granted(t)(client.Pool(t.Context(), "gpu", []string{"b", "a"}, leasehold.WithCount(2)))

	must(client.Revoke(t.Context(), "gpu:b"))

	wantLoss(t, hold, leasehold.ReasonRevoked)
	for _, want := range []string{"granted gpu:a,gpu:b", "lost gpu:a,gpu:b"} {
		event := receive(t, events)
		wantEqual(t, event.Outcome+" "+strings.Join(event.Names, ","), want)
	}
}

func TestListHasAPoolThatHasWaiters(t *testing.T) {
	ctx, client, rival := twoClients(t)
	granted(t)(rival.Lock(ctx, "gpu:a"))

	go client.Pool(ctx, "gpu", []string{"a", "b"}, leasehold.WithCount(2))

	testkit.Until(t, "the pool is listed", func() bool {
		return slices.ContainsFunc(must(rival.List(ctx)), func(lock leasehold.LockInfo) bool {
			return lock.Name == "gpu" && lock.PoolSize == 2 && len(lock.Holders) == 0 && len(lock.Waiters) == 1
		})
	})
}
