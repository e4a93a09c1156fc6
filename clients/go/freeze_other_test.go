//go:build !windows

package leasehold_test

import (
	"os"
	"syscall"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

func TestDetachThatTimesOutReleasesTheLock(t *testing.T) {
	ctx, client, rival := twoClients(t)
	hold := granted(t)(client.Lock(ctx, "a", leasehold.WithTTL(time.Hour)))
	frozen := freezeAgent(t, client)
	done := make(chan error, 1)
	go func() { done <- errorOf(hold.Detach(ctx, time.Hour)) }()

	testkit.Until(t, "the detach has timed out", client.TimeOutCalls)
	wantError(t, receive(t, done), leasehold.ErrUnavailable)
	wantError(t, frozen.Signal(syscall.SIGCONT), nil)

	granted(t)(rival.Lock(ctx, "a", leasehold.WithTimeout(testkit.Limit)))
}

// freezeAgent stops the client's agent, and waits until all its threads have stopped.
func freezeAgent(t *testing.T, client *leasehold.Client) *os.Process {
	t.Helper()
	agent := client.OwnAgent()
	wantError(t, agent.Signal(syscall.SIGSTOP), nil)
	var status syscall.WaitStatus
	testkit.Until(t, "the agent has stopped", func() bool {
		pid, _ := syscall.Wait4(agent.Pid, &status, syscall.WUNTRACED|syscall.WNOHANG, nil)
		return pid == agent.Pid
	})
	return agent
}
