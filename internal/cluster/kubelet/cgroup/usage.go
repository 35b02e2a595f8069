//go:build linux

package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// Usage is the resource usage of all processes of a cgroup.
type Usage struct {
	CPU             time.Duration // since the cgroup was created
	Memory          uint64        // bytes, including the page cache
	WorkingSet      uint64        // bytes, without the inactive page cache
	RSS             uint64        // bytes of anonymous memory
	PageFaults      uint64        // page faults since the cgroup was created
	MajorPageFaults uint64        // the page faults that had to read from disk
}

// Meter reads the resource usage of cgroups. It is safe for concurrent use.
type Meter struct{ cpu, memory hierarchy }

// NewMeter finds the hierarchies that measure CPU time and memory.
func NewMeter() (Meter, error) {
	roots, err := hierarchies()
	if err != nil {
		return Meter{}, fmt.Errorf("find cgroup hierarchies: %w", err)
	}

	var m Meter
	for _, h := range roots {
		if (h.controls("cpuacct.usage") && !h.version2) || (h.version2 && h.controls("cpu.stat")) {
			m.cpu = h
		}
		if h.controls("memory.stat") {
			m.memory = h
		}
	}

	if m.cpu.root == "" || m.memory.root == "" {
		return Meter{}, errors.New("no cgroup hierarchy counts CPU and memory")
	}
	return m, nil
}

// Read returns the resource usage of the cgroup at path, including all cgroups below it. The error wraps fs.ErrNotExist
// if there is no such cgroup.
func (m Meter) Read(path string) (u Usage, err error) {
	unit := time.Nanosecond
	file := "cpuacct.usage"
	of := ""
	if m.cpu.version2 {
		unit = time.Microsecond
		file = "cpu.stat"
		of = "usage_usec"
	}

	cpu, err := numbers(filepath.Join(m.cpu.root, path, file))
	if err != nil {
		return u, err
	}

	u.CPU = time.Duration(cpu[of]) * unit
	current := "memory.usage_in_bytes"
	prefix := "total_"
	anonymous := "total_rss"
	if m.memory.version2 {
		current = "memory.current"
		prefix = ""
		anonymous = "anon"
	}

	dir := filepath.Join(m.memory.root, path)
	memory, err := numbers(filepath.Join(dir, current))
	if err != nil {
		return u, err
	}

	stat, err := numbers(filepath.Join(dir, "memory.stat"))
	if err != nil {
		return u, err
	}

	u.Memory, u.RSS = memory[""], stat[anonymous]
	u.WorkingSet = u.Memory - min(u.Memory, stat[prefix+"inactive_file"]) // as in cAdvisor
	u.PageFaults = stat[prefix+"pgfault"]
	u.MajorPageFaults = stat[prefix+"pgmajfault"]
	return u, nil
}

// numbers reads a file of lines "name number". A line with only a number has an empty name.
func numbers(file string) (map[string]uint64, error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}

	found := make(map[string]uint64)
	for line := range strings.Lines(string(data)) {
		name, number, named := strings.Cut(strings.TrimSpace(line), " ")
		if !named {
			name, number = "", name
		}
		if found[name], err = strconv.ParseUint(number, 10, 64); err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
	}
	return found, nil
}
