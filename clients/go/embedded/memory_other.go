//go:build !linux

package embedded

import "os/exec"

func (b binary) commands() []func() (*exec.Cmd, error) {
	return []func() (*exec.Cmd, error){b.fromCache}
}
