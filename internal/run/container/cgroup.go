package container

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

const cgroupRoot = "/sys/fs/cgroup"

// DelegateCgroup enables cgroup v2 controllers for pods inside a container. On the host or with cgroup v1, it does
// nothing.
//
// The kernel lets a non-root cgroup enable controllers for its children only if it holds no processes itself. So the
// container's processes move into a child cgroup first. `docker exec` follows PID 1 into that child.
func DelegateCgroup() error {
	if _, err := os.Stat(filepath.Join(cgroupRoot, "cgroup.type")); errors.Is(err, fs.ErrNotExist) {
		return nil // cgroup v1, or the host's root cgroup
	}

	// Retry on EBUSY, which means that the cgroup still has a process, for example one that has just started.
	const attempts = 100
	var err error
	for range attempts {
		err = enableSubtreeControllers()
		if !errors.Is(err, unix.EBUSY) {
			break
		}
	}

	if errors.Is(err, unix.EBUSY) {
		return errors.New("a process outside of this container is in its cgroup, so pods can have no cgroups; give the " +
			"container a cgroup of its own")
	}
	if err != nil {
		return fmt.Errorf("pass the container's cgroup controllers on to pods: %w", err)
	}
	return nil
}

// enableSubtreeControllers moves all processes from the container's root cgroup into a leaf, and enables every
// available controller for child cgroups.
func enableSubtreeControllers() error {
	pids, err := os.ReadFile(filepath.Join(cgroupRoot, "cgroup.procs"))
	if err != nil {
		return err
	}

	leaf := filepath.Join(cgroupRoot, "init")
	for pid := range strings.FieldsSeq(string(pids)) {
		// Processes in other PID namespaces are listed as 0. Skip them, because writing 0 means "move the calling process".
		if pid == "0" {
			continue
		}
		if err := os.MkdirAll(leaf, 0o755); err != nil {
			return err
		}
		err := os.WriteFile(filepath.Join(leaf, "cgroup.procs"), []byte(pid), 0)
		if err != nil && !errors.Is(err, unix.ESRCH) {
			return err
		}
	}

	controllers, err := os.ReadFile(filepath.Join(cgroupRoot, "cgroup.controllers"))
	if err != nil {
		return err
	}

	enableAll := "+" + strings.Join(strings.Fields(string(controllers)), " +")
	return os.WriteFile(filepath.Join(cgroupRoot, "cgroup.subtree_control"), []byte(enableAll), 0)
}
