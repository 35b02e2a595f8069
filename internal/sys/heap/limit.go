package heap

import (
	"math"
	"os"
	"path"
	"strconv"
	"strings"
)

// MemoryLimit returns the machine's memory, or the lowest limit of this process's cgroup and its parents. A file that
// is missing, or that says "max", sets no limit.
func MemoryLimit() int64 {
	read := func(file ...string) string {
		text, _ := os.ReadFile("/" + path.Join(file...))
		return string(text)
	}

	lowest := int64(math.MaxInt64)
	limit := func(number string, unit int64) {
		if n, err := strconv.ParseInt(strings.TrimSpace(number), 10, 64); err == nil {
			lowest = min(lowest, n*unit)
		}
	}

	_, total, _ := strings.Cut(read("proc/meminfo"), "MemTotal:")
	total, _, _ = strings.Cut(total, "kB")
	limit(total, 1024)

	// A line is "ID:controllers:path". The controllers are empty in cgroup v2.
	for line := range strings.Lines(read("proc/self/cgroup")) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(fields) < 3 || (fields[1] != "" && fields[1] != "memory") {
			continue
		}

		file := "memory.max"
		if fields[1] == "memory" { // version 1
			file = "memory.limit_in_bytes"
		}

		// Walk from the process's cgroup up to the root, because the limit of a parent applies too.
		for group := path.Join("/", fields[2]); ; group = path.Dir(group) {
			limit(read("sys/fs/cgroup", fields[1], group, file), 1)
			if group == "/" {
				break
			}
		}
	}
	return lowest
}
