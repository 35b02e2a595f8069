package heap

import (
	"runtime/debug"
	"runtime/metrics"
	"testing"
)

func percent() int {
	samples := []metrics.Sample{{Name: "/gc/gogc:percent"}}
	metrics.Read(samples)
	return int(samples[0].Value.Uint64())
}

func TestTheHeapGrowsFreelyUntilTheStartIsOver(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	usual := GrowFreely()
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
	usual := GrowFreely()
	if got := percent(); got != 50 {
		t.Errorf("while starting, %d", got)
	}
	usual()
	if got := percent(); got != 50 {
		t.Errorf("after the start, %d", got)
	}
}
