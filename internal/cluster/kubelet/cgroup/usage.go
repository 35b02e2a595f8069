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
	CPUTime         time.Duration // CPU time since the cgroup was created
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
	hierarchies, err := mountedHierarchies()
	if err != nil {
		return Meter{}, fmt.Errorf("find cgroup hierarchies: %w", err)
	}

	var m Meter
	for _, h := range hierarchies {
		cpuFile := "cpuacct.usage"
		if h.isV2 {
			cpuFile = "cpu.stat"
		}
		if h.hasControllerFor(cpuFile) {
			m.cpu = h
		}
		if h.hasControllerFor("memory.stat") {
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
func (m Meter) Read(path string) (usage Usage, err error) {
	unit := time.Nanosecond
	cpuFile := "cpuacct.usage"
	cpuKey := "" // this file holds a single unnamed number
	if m.cpu.isV2 {
		unit = time.Microsecond
		cpuFile = "cpu.stat"
		cpuKey = "usage_usec"
	}

	cpu, err := readCounters(filepath.Join(m.cpu.root, path, cpuFile))
	if err != nil {
		return usage, err
	}
	usage.CPUTime = time.Duration(cpu[cpuKey]) * unit

	memoryFile := "memory.usage_in_bytes"
	keyPrefix := "total_" // in cgroup v1, the counters with this prefix include the child cgroups
	rssKey := "total_rss"
	if m.memory.isV2 {
		memoryFile = "memory.current"
		keyPrefix = ""
		rssKey = "anon"
	}

	dir := filepath.Join(m.memory.root, path)
	memory, err := readCounters(filepath.Join(dir, memoryFile))
	if err != nil {
		return usage, err
	}

	stat, err := readCounters(filepath.Join(dir, "memory.stat"))
	if err != nil {
		return usage, err
	}

	usage.Memory = memory[""]
	usage.RSS = stat[rssKey]
	usage.WorkingSet = usage.Memory - min(usage.Memory, stat[keyPrefix+"inactive_file"]) // as in cAdvisor
	usage.PageFaults = stat[keyPrefix+"pgfault"]
	usage.MajorPageFaults = stat[keyPrefix+"pgmajfault"]
	return usage, nil
}

// readCounters parses a control file with lines of the form "name number". A line with only a number is stored under
// the empty name.
func readCounters(file string) (map[string]uint64, error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}

	counters := make(map[string]uint64)
	for line := range strings.Lines(string(data)) {
		name, number, named := strings.Cut(strings.TrimSpace(line), " ")
		if !named {
			name, number = "", name
		}
		if counters[name], err = strconv.ParseUint(number, 10, 64); err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
	}
	return counters, nil
}
