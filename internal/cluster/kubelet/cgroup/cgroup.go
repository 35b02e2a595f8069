//go:build linux

// Package cgroup manages the cgroups of pods, which are the parents of their containers' cgroups. It creates them with
// the pod's limits. It also removes them in every hierarchy, because the runtime never does. And it reads the resource
// usage of cgroups.
//
// The package does not manage the cgroups of containers, and moves no processes. runc does that.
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

// Remove removes the cgroup at path, such as "/minato/pod1", and everything below it. It does so in every mounted
// hierarchy, of version 1 and 2. It is no error if the cgroup does not exist. A process that is just ending keeps its
// cgroup busy for a moment, so Remove waits for it. If a process keeps running, the error wraps EBUSY.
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

// Dirs returns the folders of the cgroup at path that Set writes to. They need not exist.
func Dirs(path string) (dirs []string, err error) {
	hierarchies, err := mountedHierarchies()
	if err != nil {
		return nil, fmt.Errorf("find cgroup hierarchies: %w", err)
	}
	for _, h := range hierarchies {
		if slices.ContainsFunc(h.limitSettings(Limits{}), func(s setting) bool { return h.hasControllerFor(s.file) }) {
			dirs = append(dirs, filepath.Join(h.root, path))
		}
	}
	return dirs, nil
}

// hierarchy is a mounted cgroup file system.
type hierarchy struct {
	root string
	isV2 bool
}

func mountedHierarchies() ([]hierarchy, error) {
	mounts, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return nil, err
	}
	var found []hierarchy
	for line := range strings.Lines(string(mounts)) {
		if f := strings.Fields(line); len(f) > 2 && (f[2] == "cgroup" || f[2] == "cgroup2") {
			found = append(found, hierarchy{f[1], f[2] == "cgroup2"})
		}
	}
	return found, nil
}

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

	for deadline := time.Now().Add(time.Second); ; time.Sleep(5 * time.Millisecond) {
		err := unix.Rmdir(dir)
		if err == nil || errors.Is(err, unix.ENOENT) {
			return nil
		}
		if !errors.Is(err, unix.EBUSY) || time.Now().After(deadline) {
			return &fs.PathError{Op: "remove cgroup", Path: dir, Err: err}
		}
	}
}
