package model

import (
	"slices"
	"testing"
)

func TestMapsShrinkOnlyFarBelowTheirPeak(t *testing.T) {
	var peak PeakSize
	var got []int
	for _, size := range []int{50, 0, 8000, 1001, 8000, 1000, 999, 1000, 125, 10, 0} {
		if peak.ShouldShrink(size) {
			got = append(got, size)
		}
	}
	if want := []int{1000, 125, 10}; !slices.Equal(got, want) {
		t.Errorf("they shrink at %v, want %v", got, want)
	}
}
