// Package idmap tells which user and group ids exist in a user namespace, such as that of a rootless container.
package idmap

import (
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
)

// The files with the maps of this process.
const (
	UIDMapFile = "/proc/self/uid_map"
	GIDMapFile = "/proc/self/gid_map"
)

// Map is the set of IDs that exist in a user namespace. An empty Map means all IDs, as outside of such a namespace.
type Map []idRange

type idRange struct{ first, count int64 }

// Read reads UIDMapFile or GIDMapFile.
func Read(file string) Map {
	text, _ := os.ReadFile(file)
	return Parse(text)
}

// Parse parses the content of UIDMapFile or GIDMapFile.
func Parse(text []byte) (m Map) {
	// A line has the first ID inside, the first ID outside, and a count. The maximum count means that all IDs exist.
	for line := range strings.Lines(string(text)) {
		var s idRange
		if _, err := fmt.Sscan(line, &s.first, new(int64), &s.count); err == nil && s.count != math.MaxUint32 {
			m = append(m, s)
		}
	}
	return m
}

// IsPartial reports whether only some IDs exist, as in a rootless container.
func (m Map) IsPartial() bool { return len(m) > 0 }

// Has reports whether a process or a file can have the id.
func (m Map) Has(id int64) bool {
	return !m.IsPartial() || slices.ContainsFunc(m, func(s idRange) bool { return id >= s.first && id < s.first+s.count })
}

// FirstMissing returns the lowest id that a partial map lacks.
func (m Map) FirstMissing() (id int64) {
	for range m { // the ranges are unsorted, so repeat the scan once per range
		for _, s := range m {
			if s.first == id {
				id += s.count
			}
		}
	}
	return id
}
