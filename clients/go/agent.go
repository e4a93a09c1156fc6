package leasehold

// This file finds the agent, and opens a transport to it: a connection to the socket of a shared
// agent, or the pipes of a new child process.

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/OWNER/leasehold/clients/go/internal/bundled"
)

const howToInstall = `import _ "github.com/OWNER/leasehold-go-binary", put the leasehold binary into the PATH, name it in ` +
	"LEASEHOLD_PROGRAM, or name the socket of a running agent in LEASEHOLD_AGENT; in a Dockerfile: " +
	"COPY --from=leasehold /usr/bin/leasehold /usr/local/bin/"

const howToMakeExecutable = "run `chmod +x` on it, move it off a noexec mount, or name another binary in LEASEHOLD_PROGRAM"

// remedyFor returns the advice for a binary that was not found or did not start.
func remedyFor(err error) string {
	if errors.Is(err, os.ErrPermission) {
		return "the binary is not executable: " + howToMakeExecutable
	}
	return howToInstall
}

// An endpoint is either the socket of a shared agent, or the binary from which to start one. The zero
// value stands for the embedded binary.
type endpoint struct {
	socket, program string
}

// findAgent picks the first of: WithAgent, WithProgram, $LEASEHOLD_AGENT, $LEASEHOLD_PROGRAM, the
// embedded binary, and leasehold in the PATH.
func findAgent(config clientConfig) (found endpoint, err error) {
	if config.program == "" {
		config.socket = cmp.Or(config.socket, os.Getenv("LEASEHOLD_AGENT"))
	}
	config.program = cmp.Or(config.program, os.Getenv("LEASEHOLD_PROGRAM"))
	if config.socket == "" && config.program == "" && len(bundled.Commands) > 0 {
		return endpoint{}, nil
	}

	// Paths are made absolute, since this process may change its directory.
	if config.socket != "" {
		found.socket, err = filepath.Abs(config.socket)
	} else if found.program, err = exec.LookPath(cmp.Or(config.program, "leasehold")); err == nil {
		found.program, err = filepath.Abs(found.program)
	}
	if err != nil {
		return found, errorf(ErrUnavailable, "no agent found (%v): %s", err, remedyFor(err))
	}
	return found, nil
}

// A transport carries the lines to and from an agent.
type transport struct {
	in  io.ReadCloser
	out io.WriteCloser
	// process is nil for a shared agent.
	process *os.Process
	// describeEnd says why the agent's output has ended.
	describeEnd func() string
}

func (t *transport) kill() {
	if t.process != nil {
		_ = t.process.Kill() // it may have exited
	}
}

func (e endpoint) open() (*transport, error) {
	if e == (endpoint{}) {
		return startEmbedded()
	}
	if e.socket == "" {
		started, err := startAgent(exec.Command(e.program))
		if err != nil {
			return nil, errorf(ErrUnavailable, "the agent does not start (%v): %s", err, remedyFor(err))
		}
		return started, nil
	}

	socket, err := dialAgent(e.socket)
	if errors.Is(err, os.ErrPermission) {
		return nil, errorf(ErrPermission, "this user may not use the agent's socket (%v): %s", err, howToPermit)
	} else if err != nil {
		return nil, errorf(ErrUnavailable, "no agent listens at the socket: %v", err)
	}

	describeEnd := func() string { return "the agent at " + e.socket + " closed the connection" }
	return &transport{socket, socket, nil, describeEnd}, nil
}

func startEmbedded() (*transport, error) {
	var failures []string
	for _, command := range bundled.Commands {
		cmd, err := command()
		if err == nil {
			var started *transport
			if started, err = startAgent(cmd); err == nil {
				return started, nil
			}
		}
		failures = append(failures, err.Error())
	}

	started, err := startFromTemp()
	if err == nil {
		return started, nil
	}
	failures = append(failures, err.Error())

	return nil, errorf(ErrUnavailable, "the embedded agent does not start (%s): it needs /proc on Linux, or a cache or temporary directory "+
		"that is writable and allows execution; "+
		"otherwise set LEASEHOLD_PROGRAM or LEASEHOLD_AGENT", strings.Join(failures, "; "))
}

// startFromTemp starts the embedded binary from a private copy, which stays until the agent has
// responded or exited: macOS inspects a new executable after the process has been created.
func startFromTemp() (*transport, error) {
	program, err := bundled.UnpackToTemp()
	if err != nil {
		return nil, err
	}
	remove := func() { _ = os.RemoveAll(filepath.Dir(program)) }

	started, err := startAgent(exec.Command(program))
	if err != nil {
		remove()
		return nil, err
	}
	started.in = &firstReadHook{ReadCloser: started.in, hook: sync.OnceFunc(remove)}
	return started, nil
}

// A firstReadHook calls hook once the first read has returned, or the reader is closed.
type firstReadHook struct {
	io.ReadCloser
	hook func()
}

func (r *firstReadHook) Read(p []byte) (int, error) {
	defer r.hook()
	return r.ReadCloser.Read(p)
}

func (r *firstReadHook) Close() error {
	defer r.hook()
	return r.ReadCloser.Close()
}

// startAgent starts an agent on pipes. Ctrl-C does not reach it, and it exits when its
// input ends, so it outlives this process just long enough to release the locks.
func startAgent(cmd *exec.Cmd) (*transport, error) {
	program := cmd.Args[0]
	cmd.Args = append(cmd.Args, "agent", "--quiet")
	cmd.SysProcAttr = agentAttributes()
	var stderr firstBytes
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second

	// Not StdoutPipe, which Wait would close before the last responses are read.
	responses, stdout, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer stdout.Close()
	cmd.Stdout = stdout

	requests, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		responses.Close()
		return nil, err
	}

	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait() // the result is in ProcessState
		close(exited)
	}()

	describeEnd := func() string {
		select {
		case <-exited:
			return strings.TrimSpace(fmt.Sprintf("the agent %s exited (%v) %s", program, cmd.ProcessState, stderr))
		case <-time.After(100 * time.Millisecond):
			return "the agent " + program + " exited"
		}
	}
	return &transport{responses, requests, cmd.Process, describeEnd}, nil
}

// firstBytes keeps the first kilobyte that is written to it.
type firstBytes []byte

func (b *firstBytes) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), 1024-len(*b))]...)
	return len(p), nil
}
