package heap

import (
	"runtime/debug"
	"testing"
)

func percent() int { return int(readMetric("/gc/gogc:percent")) }

func TestTheHeapGrowsFreelyUntilTheStartIsOver(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	usual := RelaxGCForStartup()
	if got := percent(); got != 400 {
		t.Errorf("while starting, %d", got)
	}
	usual()
	if got := percent(); got != 100 {
		t.Errorf("after the start, %d", got)
	}
}

func TestGOGCDecides(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(50))
	usual := RelaxGCForStartup()
	if got := percent(); got != 50 {
		t.Errorf("while starting, %d", got)
	}
	usual()
	if got := percent(); got != 50 {
		t.Errorf("after the start, %d", got)
	}
}
