//go:build !windows

package leasehold

import (
	"io"
	"net"
	"syscall"
	"time"
)

// agentAttributes returns none: the agent leaves this process group by itself.
func agentAttributes() *syscall.SysProcAttr { return nil }

// identify adds nothing to hello: the agent looks the process up.
func identify(*request) {}

func dialAgent(socket string) (io.ReadWriteCloser, error) {
	return net.DialTimeout("unix", socket, time.Second)
}
