// Package lockfile locks files, so that only one process at a time does a job.
package lockfile

import (
	"errors"
	"fmt"
	"os"
)

// ErrLocked says that another process has the lock.
var ErrLocked = errors.New("locked by another process")

// Lock creates the file if there is none, and locks it until it is closed or the process ends. It does not wait: if
// another process has the lock, it returns ErrLocked.
func Lock(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the lock: %w", err)
	}

	// Earlier versions left some lock files readable for all users. Fix that, because anyone who can open the file can
	// take the lock.
	err = f.Chmod(0o600)
	if err == nil {
		err = flock(f)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return f, nil
}

// LockExisting is like Lock, but fails if the file does not exist.
func LockExisting(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0) // NFS locks only files that are open for writing
	if err != nil {
		f, err = os.Open(path) // the disk may have become read-only
	}
	if err != nil {
		return nil, fmt.Errorf("open the lock: %w", err)
	}
	if err := flock(f); err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return f, nil
}
