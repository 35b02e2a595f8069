// Package atomicfile replaces whole files, so that a crash or a power failure leaves either the old or the new content.
package atomicfile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// Write replaces the content of a file, and returns when the new content is on the disk. Only the owner can read the
// file. Concurrent calls must use different files.
func Write(file string, data []byte) error {
	f, err := os.OpenFile(file+".new", os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("write %s: %w", file, err)
	}
	defer f.Close()

	_, err = f.Write(data)
	if err == nil {
		err = Commit(f, file)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", file, err)
	}
	return nil
}

// Commit syncs and closes a new file, and then renames it to name.
func Commit(f *os.File, name string) error {
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), name); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(name))
}

// SyncDir flushes the entries of a directory to the disk. Until then, a power failure can undo the creation, renaming
// or removal of a file in it.
func SyncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()

	err = f.Sync()
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) { // as on the shared folders of a VM
		return nil
	}
	return err
}
