package kubeconfig

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"minato/internal/sys/atomicfile"
)

// replaceFile replaces the content of a file, atomically where possible, because kubectl may be reading it and the
// power may fail. It preserves the owner, symbolic links, and the permission bits in permMask.
func replaceFile(file string, data []byte, permMask fs.FileMode) error {
	info, err := os.Stat(file)
	if errors.Is(err, fs.ErrNotExist) {
		info, err = createEmptyFile(file)
	}
	if err != nil {
		return err
	}

	if !info.Mode().IsRegular() { // such as /dev/null
		return os.WriteFile(file, data, 0o600)
	}
	if file, err = filepath.EvalSymlinks(file); err != nil {
		return err
	}

	mode := info.Mode().Perm() & permMask
	stat := info.Sys().(*syscall.Stat_t)
	if stat.Nlink == 1 {
		err := writeAndRename(file, data, mode, int(stat.Uid), int(stat.Gid))
		if !errors.Is(err, syscall.EBUSY) && !errors.Is(err, syscall.EROFS) && !errors.Is(err, fs.ErrPermission) {
			return err
		}
	}

	// Write in place: the file has hard links, is a mount point, or cannot be recreated with the same owner.
	if err := os.Chmod(file, mode); err != nil {
		return err
	}
	return os.WriteFile(file, data, mode)
}

// createEmptyFile creates an empty file, which is a valid kubeconfig, and its parent directories. If file is a dangling
// symbolic link, it creates the link's target.
func createEmptyFile(file string) (fs.FileInfo, error) {
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return nil, err
	}
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		return nil, err
	}
	return os.Stat(file)
}

// writeAndRename writes data to a temporary file with the given mode and owner, and renames it to file.
func writeAndRename(file string, data []byte, mode fs.FileMode, uid, gid int) error {
	f, err := os.CreateTemp(filepath.Dir(file), ".minato-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())

	_, err = f.Write(data)
	if err := errors.Join(err, f.Chown(uid, gid), f.Chmod(mode), f.Sync(), f.Close()); err != nil {
		return err
	}

	if err := os.Rename(f.Name(), file); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(file))
}
