package leasehold_test

import (
	"io"
	"net"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

func TestReleaseFreesTheLocksOfAKilledAgent(t *testing.T) {
	ctx, client, rival := twoClients(t)
	long := leasehold.WithTTL(time.Hour)
	holds := []*leasehold.Hold{
		granted(t)(client.Lock(ctx, "a", long)),
		granted(t)(client.LockAll(ctx, []string{"b", "c"}, long)),
		granted(t)(client.WriteLock(ctx, "rw", long)),
	}
	wantError(t, client.OwnAgent().Kill(), nil)
	receive(t, holds[0].Context().Done())
	wantError(t, errorOf(rival.TryLock(ctx, "a")), leasehold.ErrBusy)

	for _, hold := range holds {
		wantLoss(t, hold, leasehold.ReasonAgent)
	}

	granted(t)(rival.LockAll(ctx, []string{"a", "b", "c"}, noWait))
	granted(t)(rival.WriteLock(ctx, "rw", noWait))
}

func TestReleaseRightAfterTheAgentHasExitedFreesTheLock(t *testing.T) {
	ctx, client, rival := twoClients(t)
	hold, agent := granted(t)(client.Lock(ctx, "a", leasehold.WithTTL(time.Hour))), client.OwnAgent()
	wantError(t, agent.Kill(), nil)
	untilExited(t, agent)

	hold.Release() // it reports the loss only if the client has noticed the exit by now

	granted(t)(rival.TryLock(ctx, "a"))
}

func TestReleaseThroughTheNextAgentKeepsTheCooldown(t *testing.T) {
	ctx, client, rival := twoClients(t)
	long, cooldown := leasehold.WithTTL(time.Hour), leasehold.WithMinHold(time.Hour)
	byOption, byMethod := granted(t)(client.Lock(ctx, "a", long, cooldown)), granted(t)(client.Lock(ctx, "b", long))
	withdrawn := granted(t)(client.Lock(ctx, "c", long, cooldown))
	wantError(t, byMethod.SetMinHold(ctx, time.Hour), nil)
	wantError(t, withdrawn.SetMinHold(ctx, 0), nil)

	wantError(t, client.OwnAgent().Kill(), nil)

	for _, hold := range []*leasehold.Hold{byOption, byMethod} {
		wantLoss(t, hold, leasehold.ReasonAgent)
		wantError(t, errorOf(rival.TryLock(ctx, hold.Name())), leasehold.ErrBusy)
		wantEqual(t, must(rival.Inspect(ctx, hold.Name())).Holders[0].State, "cooldown")
	}
	wantLoss(t, withdrawn, leasehold.ReasonAgent)
	granted(t)(rival.TryLock(ctx, "c"))
}

func TestBrokenConnectionToALiveAgentFreesNothing(t *testing.T) {
	t.Parallel()
	ctx, url, socket, relayed := t.Context(), testkit.NewRedis(t).URL(), socketPath(t), socketPath(t)
	startSharedAgent(t, socket)
	accepted := relay(t, relayed, socket)
	var log logBuffer
	hold := granted(t)(connect(t, url, leasehold.WithAgent(relayed), log.option()).Lock(ctx, "a"))

	wantError(t, receive(t, accepted).Close(), nil)

	wantLoss(t, hold, leasehold.ReasonAgent)
	log.await(t, "freed=false error=<nil>")
	wantError(t, errorOf(connect(t, url).TryLock(ctx, "a")), leasehold.ErrBusy)
}

// relay forwards connections to an agent, and yields the client's side of each. The agent's side stays
// open until the test ends.
func relay(t *testing.T, from, to string) <-chan net.Conn {
	listener, accepted := must(net.Listen("unix", from)), make(chan net.Conn, 8)
	t.Cleanup(func() { listener.Close() })
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			agent := must(net.Dial("unix", to))
			defer agent.Close()
			go io.Copy(agent, client)
			go io.Copy(client, agent)
			accepted <- client
		}
	}()
	return accepted
}

func TestReleaseWarnsWhileTheStoreIsDown(t *testing.T) {
	t.Parallel()
	var log logBuffer
	server := testkit.NewRedis(t)
	hold := granted(t)(connect(t, server.URL(), log.option()).Lock(t.Context(), "job"))
	server.Stop()

	wantError(t, hold.Release(), nil)

	log.await(t, `level=WARN msg="leasehold: the store did not confirm the release of job`)
}
