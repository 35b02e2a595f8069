package heap

import (
	"context"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

const (
	checkInterval = 5 * time.Second
	// A process is idle if it allocates at most maxIdleAllocBytes in one checkInterval.
	maxIdleAllocBytes = 10 << 20
	// An idle process collects when it has allocated its live heap divided by liveToGarbageRatio.
	liveToGarbageRatio = 5
	// maxCollectionInterval is a little less than the two minutes after which Go would collect by itself, without
	// returning pages to the system.
	maxCollectionInterval = 100 * time.Second
)

// ReleaseWhenIdle makes an idle program collect early and give all free pages back to the system, until ctx ends.
//
// A burst leaves many pages nearly empty. Go fills their gaps with new objects, and a few of those live for minutes, so
// the pages never become free. After a collection, however, Go first reuses the pages that it filled most recently.
// With frequent collections those pages are enough, and the nearly empty ones can drain.
func ReleaseWhenIdle(ctx context.Context) error {
	return idleCollector{maxTickBytesForEarlyGC: maxIdleAllocBytes}.run(ctx)
}

// ReleaseAfterBursts is like ReleaseWhenIdle, but collects early only after a burst, or while the process is almost
// completely idle. Otherwise the collections would add to the CPU cost of a steady flow of changes.
func ReleaseAfterBursts(ctx context.Context) error {
	return idleCollector{maxTickBytesForEarlyGC: maxIdleAllocBytes / 4}.run(ctx)
}

// idleCollector decides at which ticks to collect.
type idleCollector struct {
	maxTickBytesForEarlyGC uint64 // it collects early only if a tick allocates at most this much
	allocatedAtTick        uint64 // total allocations at the last tick
	allocatedAtCollection  uint64 // total allocations at the last collection
	sawBurst               bool   // since the last collection
	timeSinceCollection    time.Duration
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
		burst := c.sawBurst // read it first, because shouldCollect resets it
		if c.shouldCollect(readHeap()) {
			if burst {
				runtime.GC() // a sync.Pool gives up its buffers only at the second collection
			}
			debug.FreeOSMemory()
		}
	}
}

// shouldCollect records one tick, and reports whether to collect now. It never collects during a burst. allocated is
// the total of all allocations, and live is the heap size after the last collection.
func (c *idleCollector) shouldCollect(allocated, live uint64) bool {
	inTick := allocated - c.allocatedAtTick
	idle := inTick <= maxIdleAllocBytes
	c.allocatedAtTick = allocated
	c.timeSinceCollection += checkInterval
	if !idle {
		c.sawBurst = true
		return false
	}

	enoughGarbage := allocated-c.allocatedAtCollection >= live/liveToGarbageRatio
	collectEarly := enoughGarbage && (inTick <= c.maxTickBytesForEarlyGC || c.sawBurst)
	if !collectEarly && c.timeSinceCollection < maxCollectionInterval {
		return false
	}

	c.allocatedAtCollection = allocated
	c.timeSinceCollection = 0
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
