//go:build !windows

package leasehold

import (
	"io"
	"net"
	"syscall"
	"time"
)

const howToPermit = "add this user to the socket's group and start the agent with --mode 660, " +
	"or use --mode 666; the socket's directory must be accessible too"

// agentAttributes gives the agent a process group of its own from the start. It then survives a signal
// to this program's group, and can release the locks.
func agentAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// identify adds nothing to hello: the agent looks the process up.
func identify(*request) {}

func dialAgent(socket string) (io.ReadWriteCloser, error) {
	return net.DialTimeout("unix", socket, time.Second)
}
