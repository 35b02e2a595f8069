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

// Limits are the CPU and memory limits of a cgroup. They apply to the sum of all its processes.
type Limits struct {
	CPUShares uint64 // weight relative to sibling cgroups, from 2 to 262144
	CPUQuota  int64  // µs in each CPUPeriod; 0 or less means no limit
	CPUPeriod uint64 // µs
	Memory    int64  // bytes; 0 or less means no limit
}

// SetLimits creates the cgroup at path and sets its limits, in every hierarchy that has the cpu or memory controller.
// It can be called again to change the limits.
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

// controlFileValue is the name of a cgroup control file and the value to write to it.
type controlFileValue struct{ file, value string }

// limitSettings converts limits to the control files of the hierarchy's cgroup version.
func (h hierarchy) limitSettings(l Limits) []controlFileValue {
	if h.isV2 {
		return l.settingsV2()
	}
	return l.settingsV1()
}

// settingsV1 converts the limits to cgroup v1 control files.
func (l Limits) settingsV1() []controlFileValue {
	return []controlFileValue{
		{"cpu.shares", strconv.FormatUint(l.CPUShares, 10)},
		{"cpu.cfs_period_us", strconv.FormatUint(l.CPUPeriod, 10)},
		{"cpu.cfs_quota_us", formatLimitV1(l.CPUQuota)},
		{"memory.limit_in_bytes", formatLimitV1(l.Memory)},
	}
}

// GetLimits reads the limits of the cgroup at path. Cgroup v2 stores CPU shares as a coarser weight; CPUShares is then
// the smallest value that maps to this weight. The error wraps fs.ErrNotExist if the cgroup does not exist.
func GetLimits(path string) (Limits, error) {
	hierarchies, err := mountedHierarchies()
	if err != nil {
		return Limits{}, fmt.Errorf("find cgroup hierarchies: %w", err)
	}

	var limits Limits
	for _, h := range hierarchies {
		// limitSettings only supplies the names of the control files here; their values are read from the cgroup.
		for _, control := range h.limitSettings(limits) {
			if !h.hasControllerFor(control.file) {
				continue
			}
			content, err := os.ReadFile(filepath.Join(h.root, path, control.file))
			if err == nil {
				err = limits.parseSetting(controlFileValue{file: control.file, value: strings.TrimSpace(string(content))})
			}
			if err != nil {
				return Limits{}, fmt.Errorf("read the limits of cgroup %s: %w", path, err)
			}
		}
	}
	return limits, nil
}

// parseSetting parses the value of one control file into the matching fields of l.
func (l *Limits) parseSetting(s controlFileValue) (err error) {
	// parseLimit returns 0 for "no limit", which is "max" or -1. It adds a parse error to the result err.
	parseLimit := func(text string) (n int64) {
		if text == "max" {
			return 0
		}
		n, parseErr := strconv.ParseInt(text, 10, 64)
		err = errors.Join(err, parseErr)
		return max(n, 0)
	}

	switch s.file {
	case "cpu.shares":
		l.CPUShares = uint64(parseLimit(s.value))
	case "cpu.weight":
		// Map the weight (1 to 10000) to shares (2 to 262144). This is the inverse of settingsV2, rounded up.
		l.CPUShares = uint64(2 + ((parseLimit(s.value)-1)*262142+9998)/9999)
	case "cpu.cfs_period_us":
		l.CPUPeriod = uint64(parseLimit(s.value))
	case "cpu.cfs_quota_us":
		l.CPUQuota = parseLimit(s.value)
	case "cpu.max":
		quota, period, _ := strings.Cut(s.value, " ")
		l.CPUQuota = parseLimit(quota)
		l.CPUPeriod = uint64(parseLimit(period))
	case "memory.limit_in_bytes", "memory.max":
		l.Memory = parseLimit(s.value)
		if l.Memory > 1<<60 { // cgroup v1 reports "no limit" as a huge number
			l.Memory = 0
		}
	}
	return err
}

// Max returns the field-by-field maximum of l and other. "No limit" counts as higher than any limit. Both must have the
// same CPUPeriod.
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

// formatLimitV1 formats a limit for cgroup v1, where -1 means no limit.
func formatLimitV1(limit int64) string {
	if limit <= 0 {
		return "-1"
	}
	return strconv.FormatInt(limit, 10)
}

// formatLimitV2 formats a limit for cgroup v2, where "max" means no limit.
func formatLimitV2(limit int64) string {
	if limit <= 0 {
		return "max"
	}
	return strconv.FormatInt(limit, 10)
}

// settingsV2 converts the limits to cgroup v2 control files. It converts shares to a weight as runc does (KEP-2254).
func (l Limits) settingsV2() []controlFileValue {
	weight := 1 + (max(l.CPUShares, 2)-2)*9999/262142 // maps 2..262144 to 1..10000
	return []controlFileValue{
		{"cpu.weight", strconv.FormatUint(weight, 10)},
		{"cpu.max", fmt.Sprintf("%s %d", formatLimitV2(l.CPUQuota), l.CPUPeriod)},
		{"memory.max", formatLimitV2(l.Memory)},
	}
}

// hasControllerFor reports whether the hierarchy has the controller that a control file belongs to, such as "cpu" for
// "cpu.shares".
func (h hierarchy) hasControllerFor(file string) bool {
	if !h.isV2 {
		_, err := os.Stat(filepath.Join(h.root, file))
		return err == nil
	}

	content, err := os.ReadFile(filepath.Join(h.root, "cgroup.controllers"))
	if err != nil {
		return false
	}
	controller, _, _ := strings.Cut(file, ".")
	// The file is a list separated by spaces. Match whole words, so that "cpu" does not match "cpuset".
	available := " " + strings.TrimSpace(string(content)) + " "
	return strings.Contains(available, " "+controller+" ")
}

// writeSettings writes the settings that h has a controller for to the cgroup at path. It creates the cgroup only if
// there is something to write.
func writeSettings(h hierarchy, path string, settings []controlFileValue) error {
	created := false
	for _, s := range settings {
		if !h.hasControllerFor(s.file) {
			continue
		}
		if !created {
			if err := h.createCgroup(path); err != nil {
				return err
			}
			created = true
		}
		if err := os.WriteFile(filepath.Join(h.root, path, s.file), []byte(s.value), 0); err != nil {
			return err
		}
	}
	return nil
}

// createCgroup creates the cgroup at path and its parents. On cgroup v2, it also enables the cpu and memory controllers
// at each level.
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

// IsUnified reports whether the machine uses only the unified (cgroup v2) hierarchy.
func IsUnified() bool {
	var stat unix.Statfs_t
	err := unix.Statfs("/sys/fs/cgroup", &stat)
	return err == nil && stat.Type == unix.CGROUP2_SUPER_MAGIC
}
