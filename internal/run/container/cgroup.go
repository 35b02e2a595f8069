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

// DelegateCgroup lets pods have cgroups of version 2 in a container. Only the machine's own root may both have
// processes and pass controllers on, so all processes of the container move to a cgroup below its root. `docker exec`
// then joins the cgroup of the first process. Elsewhere, DelegateCgroup does nothing.
func DelegateCgroup() error {
	if _, err := os.Stat(filepath.Join(cgroupRoot, "cgroup.type")); errors.Is(err, fs.ErrNotExist) {
		return nil // version 1, or the machine's own root
	}

	const attempts = 100 // a process that starts meanwhile is in the root again
	var err error
	for range attempts {
		if err = enableSubtreeControllers(); !errors.Is(err, unix.EBUSY) {
			break
		}
	}

	if errors.Is(err, unix.EBUSY) {
		return errors.New("a process outside of this container is in its cgroup, so pods can have no cgroups; give the " +
			"container a cgroup of its own")
	} else if err != nil {
		return fmt.Errorf("pass the container's cgroup controllers on to pods: %w", err)
	}
	return nil
}

func enableSubtreeControllers() error {
	pids, err := os.ReadFile(filepath.Join(cgroupRoot, "cgroup.procs"))
	if err != nil {
		return err
	}

	leaf := filepath.Join(cgroupRoot, "init")
	for pid := range strings.FieldsSeq(string(pids)) {
		if pid == "0" { // of another namespace; writing 0 would move this process
			continue
		}
		if err := os.MkdirAll(leaf, 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(leaf, "cgroup.procs"), []byte(pid), 0); err != nil &&
			!errors.Is(err, unix.ESRCH) {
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
