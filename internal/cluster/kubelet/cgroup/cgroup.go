//go:build linux

// Package cgroup manages the cgroups of pods, which are the parents of their containers' cgroups. It creates them with
// the pod's limits and reads their resource usage. It also removes them from every hierarchy, because the container
// runtime never does.
//
// The package does not manage the cgroups of containers and does not move processes. runc does both.
package cgroup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Remove removes the cgroup at path, such as "/minato/pod1", and its descendants from every mounted hierarchy (v1 and
// v2). A missing cgroup is not an error. An exiting process keeps its cgroup busy for a moment, so Remove waits
// briefly. If a process keeps running, the error wraps EBUSY.
func Remove(path string) error {
	if clean := filepath.Clean("/" + path); clean == "/" {
		return fmt.Errorf("refusing to remove the root cgroup")
	}

	hierarchies, err := mountedHierarchies()
	if err != nil {
		return fmt.Errorf("find cgroup hierarchies: %w", err)
	}

	var errs []error
	for _, h := range hierarchies {
		errs = append(errs, removeTree(filepath.Join(h.root, path)))
	}
	return errors.Join(errs...)
}

// Dirs returns the directories that SetLimits writes to for the cgroup at path. They may not exist yet.
func Dirs(path string) (dirs []string, err error) {
	hierarchies, err := mountedHierarchies()
	if err != nil {
		return nil, fmt.Errorf("find cgroup hierarchies: %w", err)
	}

	for _, h := range hierarchies {
		// Only the names of the control files matter here, so empty limits will do.
		hasController := func(s controlFileValue) bool { return h.hasControllerFor(s.file) }
		if slices.ContainsFunc(h.limitSettings(Limits{}), hasController) {
			dirs = append(dirs, filepath.Join(h.root, path))
		}
	}
	return dirs, nil
}

// hierarchy is a mounted cgroup file system.
type hierarchy struct {
	root string // mount point
	isV2 bool
}

// mountedHierarchies returns all cgroup v1 and v2 file systems in this process's mount table.
func mountedHierarchies() ([]hierarchy, error) {
	mounts, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return nil, err
	}

	var found []hierarchy
	for line := range strings.Lines(string(mounts)) {
		fields := strings.Fields(line)
		if len(fields) < 3 {
			continue
		}
		mountPoint, fsType := fields[1], fields[2]
		if fsType == "cgroup" || fsType == "cgroup2" {
			found = append(found, hierarchy{root: mountPoint, isV2: fsType == "cgroup2"})
		}
	}
	return found, nil
}

// removeTree removes the cgroup directory dir, children first. It retries a busy cgroup for up to a second.
func removeTree(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	for _, entry := range entries {
		if !entry.IsDir() {
			continue
		}
		if err := removeTree(filepath.Join(dir, entry.Name())); err != nil {
			return err
		}
	}

	deadline := time.Now().Add(time.Second)
	for {
		err := unix.Rmdir(dir)
		if err == nil || errors.Is(err, unix.ENOENT) {
			return nil
		}
		if !errors.Is(err, unix.EBUSY) || time.Now().After(deadline) {
			return &fs.PathError{Op: "remove cgroup", Path: dir, Err: err}
		}
		time.Sleep(5 * time.Millisecond)
	}
}
