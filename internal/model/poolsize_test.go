package model

import (
	"math"
	"testing"
)

func TestPoolSizeOfIPv6Ranges(t *testing.T) {
	for text, want := range map[string]int64{
		"fd00::1-fd00::3":                         3,
		"fd00::ffff:ffff:ffff:ffff-fd00:0:0:1::1": 3,
		"fd00::ffff:ffff:ffff:ffff-fd00:0:0:2::1": math.MaxInt64,
		"fd00::1-fd00:0:0:1::":                    math.MaxInt64,
		"fd00::1-fd00:0:0:1::3":                   math.MaxInt64,
		"fd00::/66":                               1 << 62,
		"fd00::/65":                               math.MaxInt64,
	} {
		r, err := ParseRange(text)
		pool := Pool{Ranges: []AddrRange{r}}
		if got := pool.Size(true); err != nil || got != want {
			t.Errorf("%s: got %d and %v, want %d", text, got, err, want)
		}
	}
}
