package model

import "maps"

// PeakSize tracks the largest size that a group of maps has reached. Go maps never release that memory, and they keep
// growing while keys are added and deleted.
type PeakSize int

// ShouldShrink records the current size of the maps, and reports whether it is time to call ShrinkMap on them. That is
// when they have fallen to an eighth of their peak size, so copying adds only a constant cost to each deletion.
func (p *PeakSize) ShouldShrink(size int) bool {
	const minPeak = 64 // smaller maps are not worth copying

	peak := int(*p)
	shrink := peak >= minPeak && size <= peak/8
	if shrink || size > peak {
		*p = PeakSize(size)
	}
	return shrink
}

// ShrinkMap replaces a map with a copy that has no excess capacity. maps.Clone would keep the capacity.
func ShrinkMap[K comparable, V any](m *map[K]V) { *m = maps.Collect(maps.All(*m)) }
