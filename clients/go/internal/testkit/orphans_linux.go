package testkit

import "syscall"

// exitWithParent keeps a test that panics from leaving servers behind.
func exitWithParent() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
