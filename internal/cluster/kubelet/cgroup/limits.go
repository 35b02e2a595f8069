//go:build linux

package cgroup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Limits apply to all processes of a cgroup together.
type Limits struct {
	CPUShares uint64 // weight relative to sibling cgroups, from 2 to 262144
	CPUQuota  int64  // µs in each CPUPeriod; 0 or less means no limit
	CPUPeriod uint64 // µs
	Memory    int64  // bytes; 0 or less means no limit
}

// SetLimits creates the cgroup at path and sets its limits, in those hierarchies that have the controllers. It can be
// called again to change the limits.
func SetLimits(path string, limits Limits) error {
	hierarchies, err := mountedHierarchies()
	if err != nil {
		return fmt.Errorf("find cgroup hierarchies: %w", err)
	}
	for _, h := range hierarchies {
		if err := writeSettings(h, path, h.limitSettings(limits)); err != nil {
			return fmt.Errorf("limits of cgroup %s: %w", path, err)
		}
	}
	return nil
}

// setting is a control file and its value.
type setting struct{ file, value string }

// limitSettings returns limits as control files of the hierarchy's version.
func (h hierarchy) limitSettings(l Limits) []setting {
	if h.isV2 {
		return l.settingsV2()
	}
	return l.settingsV1()
}

func (l Limits) settingsV1() []setting {
	return []setting{
		{"cpu.shares", strconv.FormatUint(l.CPUShares, 10)},
		{"cpu.cfs_period_us", strconv.FormatUint(l.CPUPeriod, 10)},
		{"cpu.cfs_quota_us", strconv.FormatInt(formatLimitV1(l.CPUQuota), 10)},
		{"memory.limit_in_bytes", strconv.FormatInt(formatLimitV1(l.Memory), 10)},
	}
}

// GetLimits returns the limits of the cgroup at path, from those hierarchies that have the controllers. Version 2
// rounds CPUShares, so Get returns the smallest number that is rounded in the same way. The error wraps fs.ErrNotExist
// if there is no such cgroup.
func GetLimits(path string) (Limits, error) {
	hierarchies, err := mountedHierarchies()
	if err != nil {
		return Limits{}, fmt.Errorf("find cgroup hierarchies: %w", err)
	}

	var limits Limits
	for _, h := range hierarchies {
		for _, f := range h.limitSettings(limits) {
			if !h.hasControllerFor(f.file) {
				continue
			}
			content, err := os.ReadFile(filepath.Join(h.root, path, f.file))
			if err == nil {
				err = limits.parseSetting(setting{f.file, strings.TrimSpace(string(content))})
			}
			if err != nil {
				return Limits{}, fmt.Errorf("read the limits of cgroup %s: %w", path, err)
			}
		}
	}
	return limits, nil
}

// parseSetting sets the limits that a control file contains.
func (l *Limits) parseSetting(s setting) (err error) {
	parseLimit := func(word string) (n int64) {
		if word == "max" {
			return 0
		}
		n, parseErr := strconv.ParseInt(word, 10, 64)
		err = errors.Join(err, parseErr)
		return max(n, 0)
	}

	switch s.file {
	case "cpu.shares":
		l.CPUShares = uint64(parseLimit(s.value))
	case "cpu.weight":
		l.CPUShares = uint64(2 + ((parseLimit(s.value)-1)*262142+9998)/9999)
	case "cpu.cfs_period_us":
		l.CPUPeriod = uint64(parseLimit(s.value))
	case "cpu.cfs_quota_us":
		l.CPUQuota = parseLimit(s.value)
	case "cpu.max":
		quota, period, _ := strings.Cut(s.value, " ")
		l.CPUQuota, l.CPUPeriod = parseLimit(quota), uint64(parseLimit(period))
	case "memory.limit_in_bytes", "memory.max":
		l.Memory = parseLimit(s.value)
		if l.Memory > 1<<60 { // version 1 shows a huge number if there is no limit
			l.Memory = 0
		}
	}
	return err
}

// Max returns the higher one of each limit of l and other, where no limit is the highest. Both must have the same
// CPUPeriod.
func (l Limits) Max(other Limits) Limits {
	higher := func(a, b int64) int64 {
		if a <= 0 || b <= 0 {
			return 0
		}
		return max(a, b)
	}
	return Limits{
		CPUShares: max(l.CPUShares, other.CPUShares),
		CPUPeriod: other.CPUPeriod,
		CPUQuota:  higher(l.CPUQuota, other.CPUQuota),
		Memory:    higher(l.Memory, other.Memory),
	}
}

func formatLimitV1(n int64) int64 {
	if n <= 0 {
		return -1
	}
	return n
}

// settingsV2 returns limits as control files of version 2. It converts shares to weights as runc does (KEP-2254).
func (l Limits) settingsV2() []setting {
	word := func(n int64) string {
		if n <= 0 {
			return "max"
		}
		return strconv.FormatInt(n, 10)
	}
	return []setting{
		{"cpu.weight", strconv.FormatUint(1+(max(l.CPUShares, 2)-2)*9999/262142, 10)},
		{"cpu.max", fmt.Sprintf("%s %d", word(l.CPUQuota), l.CPUPeriod)},
		{"memory.max", word(l.Memory)},
	}
}

// hasControllerFor reports whether a hierarchy has the controller of a control file, such as "cpu" for "cpu.shares".
func (h hierarchy) hasControllerFor(file string) bool {
	controller, _, _ := strings.Cut(file, ".")
	if !h.isV2 {
		_, err := os.Stat(filepath.Join(h.root, file))
		return err == nil
	}
	controllers, err := os.ReadFile(filepath.Join(h.root, "cgroup.controllers"))
	return err == nil && strings.Contains(" "+strings.TrimSpace(string(controllers))+" ", " "+controller+" ")
}

func writeSettings(h hierarchy, path string, settings []setting) error {
	created := false
	for _, f := range settings {
		if !h.hasControllerFor(f.file) {
			continue
		}
		if !created {
			if err := h.createCgroup(path); err != nil {
				return err
			}
			created = true
		}
		if err := os.WriteFile(filepath.Join(h.root, path, f.file), []byte(f.value), 0); err != nil {
			return err
		}
	}
	return nil
}

// createCgroup creates the cgroup and, in version 2, enables the controllers for it.
func (h hierarchy) createCgroup(path string) error {
	dir := h.root
	for part := range strings.SplitSeq(strings.Trim(filepath.Clean(path), "/"), "/") {
		if h.isV2 {
			for _, controller := range []string{"cpu", "memory"} {
				err := os.WriteFile(filepath.Join(dir, "cgroup.subtree_control"), []byte("+"+controller), 0)
				// These two errors mean that the hierarchy does not have this controller.
				if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EINVAL) {
					return err
				}
			}
		}
		dir = filepath.Join(dir, part)
		if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

// IsUnified reports whether the machine has only cgroups of version 2.
func IsUnified() bool {
	var s unix.Statfs_t
	return unix.Statfs("/sys/fs/cgroup", &s) == nil && s.Type == unix.CGROUP2_SUPER_MAGIC
}
