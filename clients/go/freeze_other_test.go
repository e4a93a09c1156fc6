//go:build !windows

package leasehold_test

import (
	"os"
	"syscall"
	"testing"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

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
