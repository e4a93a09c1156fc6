package embedded

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
)

// fromCache unpacks the binary into the user's cache, unless an intact copy is there.
func (b binary) fromCache() (*exec.Cmd, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return nil, err
	}
	path := filepath.Join(cache, "leasehold", b.sha256, "leasehold")
	if runtime.GOOS == "windows" {
		path += ".exe"
	}
	if !b.isAt(path) {
		// On Windows, the copy of a faster process cannot be replaced while it is open or running.
		if err := b.install(path); err != nil && !b.isAt(path) {
			return nil, err
		}
	}
	return exec.Command(path), nil
}

func (b binary) isAt(path string) bool {
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer file.Close()
	hash := sha256.New()
	_, err = io.Copy(hash, file)
	return err == nil && hex.EncodeToString(hash.Sum(nil)) == b.sha256
}

// install creates the file in one step, so that no other process executes a part of it.
func (b binary) install(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	// A child that is forked now would inherit the file, which cannot be executed while it is open for writing.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	file, err := os.CreateTemp(filepath.Dir(path), "unpacking-")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	if err := errors.Join(b.unpack(file), file.Chmod(0o700), file.Close()); err != nil || b.isAt(path) {
		return err
	}
	return os.Rename(file.Name(), path)
}
