package embedded

import (
	"errors"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"syscall"
	"unsafe"
)

// Constants of memfd_create(2) and fcntl(2) that package syscall lacks.
const (
	mfdCloexec      = 0x1
	mfdAllowSealing = 0x2
	mfdExec         = 0x10
	fAddSeals       = 1033
	allSeals        = 0xf // F_SEAL_SEAL | F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_WRITE
)

// commands prefers memory, which needs no writable file system. The cache serves where a security
// policy forbids executing from memory.
func (b binary) commands() []func() (*exec.Cmd, error) {
	return []func() (*exec.Cmd, error){(&memoryCopy{binary: b}).command, b.fromCache}
}

// A memoryCopy is the unpacked binary in an anonymous file, which all agents of this process share.
type memoryCopy struct {
	binary binary

	mu   sync.Mutex
	file *os.File
}

func (m *memoryCopy) command() (*exec.Cmd, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.file == nil {
		file, err := createInMemory()
		if err != nil {
			return nil, err
		}
		if err := errors.Join(m.binary.unpack(file), seal(file)); err != nil {
			file.Close()
			return nil, err
		}
		m.file = file
	}
	// The child renumbers its descriptors before it executes the path, so the file's number in this
	// process is unreliable. The first of ExtraFiles always becomes descriptor 3.
	return &exec.Cmd{Path: "/proc/self/fd/3", Args: []string{"leasehold"}, ExtraFiles: []*os.File{m.file}}, nil
}

func createInMemory() (*os.File, error) {
	// These are the system call numbers of memfd_create.
	number, ok := map[string]uintptr{"amd64": 319, "arm64": 279}[runtime.GOARCH]
	if !ok {
		return nil, os.NewSyscallError("memfd_create", syscall.ENOSYS)
	}
	name := []byte("leasehold\x00")
	fd, _, errno := syscall.Syscall(number, uintptr(unsafe.Pointer(&name[0])), mfdCloexec|mfdAllowSealing|mfdExec, 0)
	if errno == syscall.EINVAL { // before Linux 6.3, which added MFD_EXEC
		fd, _, errno = syscall.Syscall(number, uintptr(unsafe.Pointer(&name[0])), mfdCloexec|mfdAllowSealing, 0)
	}
	if errno != 0 {
		return nil, os.NewSyscallError("memfd_create", errno)
	}
	return os.NewFile(fd, "memfd:leasehold"), nil
}

func seal(file *os.File) error {
	if _, _, errno := syscall.Syscall(syscall.SYS_FCNTL, file.Fd(), fAddSeals, allSeals); errno != 0 {
		return os.NewSyscallError("fcntl", errno)
	}
	return nil
}
