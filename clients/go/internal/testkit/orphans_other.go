//go:build !linux

package testkit

import "syscall"

func exitWithParent() *syscall.SysProcAttr { return nil }
