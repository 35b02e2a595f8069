package heap

import (
	"runtime"
	"runtime/debug"
	"testing"
)

func TestOnlyAnIdleProgramCollectsToReturnMemory(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	for own, extra := range []uint64{1, 1, 0, 0} {
		before := collections()
		for range own {
			runtime.GC()
		}
		if got := returnIfIdle(before) - before - uint64(own); got != extra {
			t.Errorf("after %d collections of the program: %d more, want %d", own, got, extra)
		}
	}
}
