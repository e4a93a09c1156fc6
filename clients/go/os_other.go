//go:build !windows

package leasehold

import (
	"io"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

const howToPermit = "add this user to the socket's group and start the agent with --mode 660, " +
	"or use --mode 666; the socket's directory must be accessible too"

// agentAttributes gives the agent a process group of its own from the start. It then survives a signal
// to this program's group, and can release the locks.
func agentAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// identify names this program for `leasehold list`. The agent finds the process id itself. It would
// use ours only for a process that it cannot see, as in another container, and would then open a
// connection to the store for each such process.
func identify(hello *request) {
	if len(os.Args) > 0 {
		hello.Program = filepath.Base(os.Args[0])
	}
}

func dialAgent(socket string) (io.ReadWriteCloser, error) {
	return net.DialTimeout("unix", socket, time.Second)
}
