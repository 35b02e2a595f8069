package kubeconfig

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"minato/internal/sys/atomicfile"
)

// replace exchanges the content of a file at once, because kubectl may be reading it and the power may fail. The owner,
// symbolic links and the permissions within keep stay.
func replace(file string, data []byte, keep fs.FileMode) error {
	info, err := os.Stat(file)
	if errors.Is(err, fs.ErrNotExist) { // an empty file is a valid kubeconfig; this also follows a dangling link
		if err = os.MkdirAll(filepath.Dir(file), 0o755); err == nil {
			err = os.WriteFile(file, nil, 0o600)
		}
		if err == nil {
			info, err = os.Stat(file)
		}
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

	mode := info.Mode().Perm() & keep
	if stat := info.Sys().(*syscall.Stat_t); stat.Nlink == 1 {
		err := rename(file, data, mode, int(stat.Uid), int(stat.Gid))
		if !errors.Is(err, syscall.EBUSY) && !errors.Is(err, syscall.EROFS) && !errors.Is(err, fs.ErrPermission) {
			return err
		}
	}

	// The file has hard links, is a mount point, or cannot be created again with its owner.
	if err := os.Chmod(file, mode); err != nil {
		return err
	}
	return os.WriteFile(file, data, mode)
}

// rename writes a new file, and renames it to file.
func rename(file string, data []byte, mode fs.FileMode, uid, gid int) error {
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
