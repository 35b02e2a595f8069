package model

import "maps"

// PeakSize is the largest size that some maps have had. Go's maps keep the memory for that size, and grow further while
// keys come and go.
type PeakSize int

// ShouldShrink takes the current size, and reports whether it is time to Shrink the maps. That needs seven deletions
// for each key that is left, so it adds a constant to the cost of one.
func (p *PeakSize) ShouldShrink(size int) bool {
	shrink := *p >= 64 && size <= int(*p)/8
	if shrink || size > int(*p) {
		*p = PeakSize(size)
	}
	return shrink
}

// ShrinkMap replaces a map by a copy without spare room, which maps.Clone would keep.
func ShrinkMap[K comparable, V any](m *map[K]V) { *m = maps.Collect(maps.All(*m)) }
