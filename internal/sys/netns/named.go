//go:build linux

package netns

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Create makes a new namespace and mounts it at path. If path exists, the error wraps fs.ErrExist.
func Create(path string) error {
	dir := filepath.Dir(path)
	// Create and lock the directory. Retry if a concurrent Delete removes the empty directory in between.
	var unlock func()
	for unlock == nil {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return fmt.Errorf("make folder of network namespaces: %w", err)
		}
		var err error
		unlock, err = lockDir(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	defer unlock()

	if dir == Dir {
		if err := makeDirSharedMount(); err != nil {
			return err
		}
	}

	// Create an empty file as the mount point.
	f, err := os.OpenFile(path, os.O_RDONLY|os.O_CREATE|os.O_EXCL, 0o444)
	if err != nil {
		return fmt.Errorf("create network namespace: %w", err)
	}

	f.Close()
	if err := mountNewNamespace(path); err != nil {
		os.Remove(path)
		return err
	}
	return nil
}

// mountNewNamespace makes a new namespace and mounts it at an existing file.
func mountNewNamespace(path string) error {
	return DoInNewNamespace(func() error {
		if err := unix.Mount("/proc/thread-self/ns/net", path, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("mount network namespace at %s: %w", path, err)
		}
		return nil
	})
}

// Delete unmounts the namespace at path. The kernel keeps the namespace until no process or socket uses it. It is not
// an error if path does not exist.
func Delete(path string) error {
	err := unix.Unmount(path, unix.MNT_DETACH)
	if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) { // EINVAL: nothing is mounted there
		return fmt.Errorf("unmount network namespace %s: %w", path, err)
	}

	dir := filepath.Dir(path)
	unlock, err := lockDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer unlock()

	switch err := os.Remove(path); {
	case errors.Is(err, unix.EBUSY):
		return fmt.Errorf(
			"another program has mounted something over %s, below which %s is: run `umount %s`, then this again: %w", dir,
			path, dir, err)
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("remove network namespace %s: %w", path, err)
	}

	// If this was the last namespace, unmount and remove the directory. Create and iproute2 recreate it when needed.
	if left, err := os.ReadDir(dir); err == nil && len(left) == 0 {
		if dir == Dir {
			_ = unix.Unmount(dir, unix.MNT_DETACH)
		}
		_ = os.Remove(dir)
	}
	return nil
}

// lockDir locks a directory of namespaces against other processes. iproute2 takes the same lock.
func lockDir(dir string) (unlock func(), err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, fmt.Errorf("open folder of network namespaces: %w", err)
	}

	for err = unix.EINTR; err == unix.EINTR; { // wait for the lock, and retry after a signal
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX)
	}

	// The directory may have been removed and recreated during the wait. The lock would then be on the old one.
	var locked, now fs.FileInfo
	if err == nil {
		locked, err = f.Stat()
	}
	if err == nil {
		now, err = os.Stat(dir)
	}
	if err == nil && !os.SameFile(locked, now) {
		f.Close()
		return lockDir(dir)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("lock folder of network namespaces: %w", err)
	}
	return func() { f.Close() }, nil
}

// makeDirSharedMount turns an empty Dir into a mount point with shared propagation, as the first `ip netns add` does.
// If iproute2 did this later, its mount would hide our namespaces, and they could no longer be removed.
func makeDirSharedMount() error {
	if entries, err := os.ReadDir(Dir); err != nil || len(entries) > 0 {
		return err
	}

	err := unix.Mount("", Dir, "", unix.MS_SHARED|unix.MS_REC, "")
	if errors.Is(err, unix.EINVAL) { // Dir is not a mount point yet
		err = unix.Mount(Dir, Dir, "", unix.MS_BIND|unix.MS_REC, "")
		if err == nil {
			err = unix.Mount("", Dir, "", unix.MS_SHARED|unix.MS_REC, "")
		}
	}
	if err != nil {
		return fmt.Errorf("make %s a mount of its own: %w", Dir, err)
	}
	return nil
}
