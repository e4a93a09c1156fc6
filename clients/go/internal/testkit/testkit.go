// Package testkit starts the servers of tests.
package testkit

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"
)

// Limit bounds each wait for a condition. It is generous, since the machine may be busy.
const Limit = 90 * time.Second

// IsolateEnvironment removes the variables that would lead to a developer's own store or agent.
func IsolateEnvironment() {
	for _, name := range []string{"LEASEHOLD_AGENT", "LEASEHOLD_FALLBACK", "LEASEHOLD_URL", "LEASEHOLD_URL_FILE"} {
		os.Unsetenv(name)
	}
}

// Program returns the path of the leasehold binary under test.
func Program(t testing.TB) string {
	t.Helper()
	path, err := exec.LookPath(cmp.Or(os.Getenv("LEASEHOLD_PROGRAM"), "leasehold"))
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// Until waits for a condition, and fails the test after Limit.
func Until(t testing.TB, what string, condition func() bool) {
	t.Helper()
	for end := time.Now().Add(Limit); !condition(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// Redis is a server on loopback.
type Redis struct {
	Addr string
	stop func()
}

// URL returns the server's URL for Connect.
func (r *Redis) URL() string { return "redis://" + r.Addr }

// Stop kills the server.
func (r *Redis) Stop() { r.stop() }

// NewRedis starts a server that lasts as long as the test.
func NewRedis(t testing.TB) *Redis {
	t.Helper()
	server, err := StartRedis()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Stop)
	return server
}

// StartRedis starts redis-server from the PATH on a free port.
func StartRedis() (*Redis, error) {
	addr := net.TCPAddr{IP: loopback, Port: FreePort()}
	dir, err := os.MkdirTemp("", "leasehold-")
	if err != nil {
		return nil, err
	}
	// Redis opens its Unix socket after its port, so the socket shows that the port is its own.
	socket := filepath.Join(dir, "ready")
	cmd := exec.Command("redis-server", "--port", strconv.Itoa(addr.Port), "--bind", "127.0.0.1",
		"--unixsocket", socket, "--save", "", "--dir", dir)
	kill, err := StartServer(cmd, socket)
	if err != nil {
		return nil, fmt.Errorf("server did not start: %w", errors.Join(err, os.RemoveAll(dir)))
	}
	return &Redis{addr.String(), func() { kill(); os.RemoveAll(dir) }}, nil
}

// StartServer starts cmd, and waits until it accepts connections at a Unix socket.
func StartServer(cmd *exec.Cmd, socket string) (kill func(), err error) {
	cmd.SysProcAttr = exitWithParent()
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	exited := make(chan struct{})
	go func() { _ = cmd.Wait(); close(exited) }()
	kill = func() { _ = cmd.Process.Kill(); <-exited }
	for timeout := time.After(Limit); ; {
		if conn, err := net.Dial("unix", socket); err == nil {
			return kill, conn.Close()
		}
		select {
		case <-exited:
			return nil, fmt.Errorf("%s: %v", cmd.Path, cmd.ProcessState)
		case <-timeout:
			kill()
			return nil, fmt.Errorf("%s does not listen", cmd.Path)
		case <-time.After(10 * time.Millisecond):
		}
	}
}
