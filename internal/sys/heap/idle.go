package heap

import (
	"context"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

const (
	// A program is idle if it allocates at most maxIdleAllocBytes in one tick.
	checkInterval     = 5 * time.Second
	maxIdleAllocBytes = 10 << 20
	// An idle program collects when it has allocated 1/garbageDivisor of its live heap, and at least every maxCollectionInterval.
	// That is a little less than the two minutes after which Go would collect, without returning pages.
	garbageDivisor        = 5
	maxCollectionInterval = 100 * time.Second
)

// ReleaseWhenIdle makes an idle program collect early and give all free pages back to the system, until ctx ends.
//
// A burst leaves many pages nearly empty. Go fills their gaps with new objects, a few of which live for minutes, so the
// pages never become free. But after a collection, it first reuses the pages that it has just filled. With little
// garbage between collections, it needs only those, and the others drain.
func ReleaseWhenIdle(ctx context.Context) error {
	return idleCollector{maxEarlyAllocBytes: maxIdleAllocBytes}.run(ctx)
}

// ReleaseAfterBursts is ReleaseWhenIdle, but collects early only after a burst, or while next to nothing happens.
// Otherwise its CPU time would add to that of a steady flow of changes.
func ReleaseAfterBursts(ctx context.Context) error {
	return idleCollector{maxEarlyAllocBytes: maxIdleAllocBytes / 4}.run(ctx)
}

// idleCollector decides at which ticks to collect.
type idleCollector struct {
	maxEarlyAllocBytes                     uint64 // the most bytes in a tick at which it collects early
	allocatedAtTick, allocatedAtCollection uint64 // bytes allocated until the last one
	sawBurst                               bool   // there has been one since the last collection
	sinceCollection                        time.Duration
}

func (c idleCollector) run(ctx context.Context) error {
	ticker := time.NewTicker(checkInterval)
	defer ticker.Stop()

	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
		burst := c.sawBurst
		if c.shouldCollect(readHeap()) {
			if burst {
				runtime.GC() // a sync.Pool gives up its buffers only at the second collection
			}
			debug.FreeOSMemory()
		}
	}
}

// shouldCollect takes the bytes that the program has ever allocated, and those that were live at the last collection.
func (c *idleCollector) shouldCollect(allocated, live uint64) bool {
	idle := allocated-c.allocatedAtTick <= maxIdleAllocBytes
	early := allocated-c.allocatedAtTick <= c.maxEarlyAllocBytes
	c.allocatedAtTick = allocated
	c.sinceCollection = c.sinceCollection + checkInterval
	c.sawBurst = c.sawBurst || !idle
	garbage := allocated-c.allocatedAtCollection >= live/garbageDivisor && (early || c.sawBurst)
	if !idle || (!garbage && c.sinceCollection < maxCollectionInterval) {
		return false
	}
	c.allocatedAtCollection = allocated
	c.sinceCollection = 0
	c.sawBurst = false
	return true
}

func readHeap() (allocated, live uint64) {
	return readMetric("/gc/heap/allocs:bytes"), readMetric("/gc/heap/live:bytes")
}

func readMetric(name string) uint64 {
	samples := []metrics.Sample{{Name: name}}
	metrics.Read(samples)
	return samples[0].Value.Uint64()
}
