package embedded

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
)

// unpackToTemp serves a container that has neither /proc nor a home directory. The directory has a new
// name and mode 700, so that no other user can plant or replace the file.
func (b binary) unpackToTemp() (string, error) {
	if runtime.GOOS == "windows" {
		return "", errors.New("a temporary copy could not be deleted on Windows")
	}

	dir, err := os.MkdirTemp("", "leasehold-")
	if err != nil {
		return "", err
	}

	path := filepath.Join(dir, "leasehold")
	if err := b.install(path); err != nil {
		return "", errors.Join(err, os.RemoveAll(dir))
	}
	return path, nil
}
