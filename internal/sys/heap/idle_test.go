package heap

import (
	"runtime"
	"slices"
	"testing"
	"time"
)

func TestOnlyAnIdleProgramCollectsEarly(t *testing.T) {
	const MB = 1 << 20
	for _, c := range []struct {
		name          string
		live, perTick uint64
		want          int // collections in ten minutes
	}{
		{"an idle instance, after a fifth of its heap", 50 * MB, 2 * MB, 24},
		{"a large heap, hardly more often than Go itself", 1000 * MB, 2 * MB, 6},
		{"a busy program, never", 50 * MB, 11 * MB, 0},
	} {
		collector := idleCollector{maxTickBytesForEarlyGC: maxIdleAllocBytes}
		got := 0
		for i := range uint64(10 * time.Minute / checkInterval) {
			if collector.shouldCollect((i+1)*c.perTick, c.live) {
				got++
			}
		}
		if got != c.want {
			t.Errorf("%s: %d collections, want %d", c.name, got, c.want)
		}
	}
}

func TestAnAgentCollectsAfterABurstButNotForSteadyChanges(t *testing.T) {
	collector := idleCollector{maxTickBytesForEarlyGC: maxIdleAllocBytes / 4}
	var allocated uint64
	var got []int
	for i, megabytes := range []uint64{9, 9, 9, 50, 50, 9, 9, 9, 2} {
		if allocated += megabytes << 20; collector.shouldCollect(allocated, 50<<20) {
			got = append(got, i)
		}
	}
	if !slices.Equal(got, []int{5, 8}) {
		t.Errorf("it collects at the ticks %v", got)
	}
}

func TestTheRuntimeReportsAllocatedAndLiveBytes(t *testing.T) {
	const size = 32 << 20
	before, _ := readHeap()
	kept := make([]byte, size)
	runtime.GC()
	if allocated, live := readHeap(); allocated-before < size || live < size {
		t.Errorf("after allocating %d bytes: %d allocated, %d live", size, allocated-before, live)
	}
	runtime.KeepAlive(kept)
}
