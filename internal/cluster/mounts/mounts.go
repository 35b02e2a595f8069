//go:build linux

// Package mounts unmounts the file systems below minato's own directories: volumes, image layers, and leftovers of a
// crash. It mounts nothing.
package mounts

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// UnmountBelow detaches everything that is mounted below the directories, the newest mount first. The directories
// themselves may be mount points, and stay mounted. UnmountBelow continues after errors and returns all of them.
func UnmountBelow(dirs ...string) error {
	dirs = slices.Clone(dirs)
	for i, dir := range dirs { // the kernel lists mount points without symbolic links
		if resolved, err := filepath.EvalSymlinks(dir); err == nil {
			dirs[i] = resolved
		}
	}

	mounts, err := mountinfo.GetMounts(func(m *mountinfo.Info) (skip, stop bool) {
		isBelow := slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(m.Mountpoint, dir+"/") })
		return !isBelow, false
	})
	if err != nil {
		return fmt.Errorf("list mounts: %w", err)
	}

	var errs []error
	for _, m := range slices.Backward(mounts) {
		// EINVAL means that it is no longer mounted.
		if err := unix.Unmount(m.Mountpoint, unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) {
			errs = append(errs, fmt.Errorf("unmount %s: %w", m.Mountpoint, err))
		}
	}
	return errors.Join(errs...)
}
