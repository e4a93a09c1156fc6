//go:build unix

package leasehold_test

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

// withScript starts a shell script in place of the binary.
func withScript(t *testing.T, script string) leasehold.ClientOption {
	program := filepath.Join(t.TempDir(), "agent")
	syscall.ForkLock.RLock() // a child that inherited the open file would keep it from being executed
	defer syscall.ForkLock.RUnlock()
	wantError(t, os.WriteFile(program, []byte("#!/bin/sh\n"+script+"\n"), 0o700), nil)
	return leasehold.WithProgram(program)
}

func TestAgentIsNeverInTheProcessGroupOfItsClient(t *testing.T) {
	t.Parallel()
	// This program does not leave the group by itself, like an agent that is still starting.
	client := connect(t, "memory:", withScript(t, "exec sleep 60"))

	go client.Ping(t.Context())

	testkit.Until(t, "the agent has started", func() bool { return client.OwnAgent() != nil })
	wantEqual(t, must(syscall.Getpgid(client.OwnAgent().Pid)), client.OwnAgent().Pid)
}

// grantingClient returns a client whose agent speaks this version, and grants every lock.
func grantingClient(t *testing.T, version string) *leasehold.Client {
	return connect(t, "memory:", withScript(t, `
		while IFS=, read -r id request; do
			echo "$id"',"version":`+version+`,"token":"1","for_ms":600000}'
		done`))
}

func TestAgentOfProtocol1IsRejected(t *testing.T) {
	t.Parallel()

	_, err := grantingClient(t, "1").Lock(t.Context(), "a")

	wantError(t, err, errors.ErrUnsupported)
	wantText(t, err.Error(), "upgrade the agent")
}

func TestAgentOfProtocol2IsAccepted(t *testing.T) {
	t.Parallel()

	hold := granted(t)(grantingClient(t, "2").Lock(t.Context(), "a"))

	wantEqual(t, hold.Token(), 1)
}

func TestShortTimeoutAlsoHoldsInAnOverloadedClient(t *testing.T) {
	t.Parallel()
	// The first acquire fails after its timeout. Another attempt would get "busy".
	agent := withScript(t, `
		result='"error":"unavailable","message":"overloaded","overloaded":true'
		while IFS=, read -r id request; do
			case $request in
			*'"hello"'*) echo "$id,\"version\":2}" ;;
			*'"acquire"'*) sleep 1; echo "$id,$result}"; result='"busy":true' ;;
			*) echo "$id}" ;;
			esac
		done`)
	client := connect(t, "memory:", agent)

	_, err := client.Lock(t.Context(), "a", leasehold.WithTimeout(500*time.Millisecond))

	wantError(t, err, leasehold.ErrUnavailable)
	wantText(t, err.Error(), "overloaded")
}

func TestNonExecutableBinaryErrorNamesTheRemedy(t *testing.T) {
	t.Parallel()
	program := filepath.Join(t.TempDir(), "leasehold")
	wantError(t, os.WriteFile(program, nil, 0o600), nil)

	_, err := leasehold.Connect("memory:", leasehold.WithProgram(program))

	wantError(t, err, leasehold.ErrUnavailable)
	wantText(t, err.Error(), "chmod +x")
}

func TestSocketWithoutPermissionErrorNamesTheRemedy(t *testing.T) {
	t.Parallel()
	if os.Geteuid() == 0 {
		// In a user namespace without a mapping, even root is subject to a file's mode.
		if exec.Command("unshare", "--user", "true").Run() != nil {
			t.Skip("as root, this test needs user namespaces")
		}
		output, err := exec.Command("unshare", "--user", os.Args[0], "-test.run=^"+t.Name()+"$").CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, output)
		}
		return
	}
	// The path of t.TempDir would be too long for a socket on macOS.
	dir := must(os.MkdirTemp("", "agent"))
	defer os.RemoveAll(dir)
	socket := filepath.Join(dir, "socket")
	defer must(net.Listen("unix", socket)).Close()
	wantError(t, os.Chmod(socket, 0), nil)

	err := connect(t, "memory:", leasehold.WithAgent(socket)).Ping(t.Context())

	wantError(t, err, leasehold.ErrPermission)
	wantText(t, err.Error(), "--mode 660")
}
