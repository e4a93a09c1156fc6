package leasehold

import (
	"syscall"
	"time"
	"unsafe"
)

// now reads CLOCK_BOOTTIME. Unlike the clock of package time, it runs on while the host is suspended,
// as a lease does.
func now() time.Duration {
	const clockBoottime = 7
	var t syscall.Timespec
	if _, _, errno := syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, clockBoottime, uintptr(unsafe.Pointer(&t)), 0); errno != 0 {
		return portableNow() // a sandbox forbids the call
	}
	return time.Duration(t.Nano())
}
