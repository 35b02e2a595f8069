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
	// An idle process collects early once its new allocations reach a fifth of its live heap.
	liveToGarbageRatio = 5
	// maxCollectionInterval makes this package collect before the runtime's own two-minute timer does. The runtime's
	// collection would not return pages to the system.
	maxCollectionInterval = 100 * time.Second
)

// ReleaseWhenIdle makes an idle program collect early and give all free pages back to the system, until ctx ends.
//
// A burst of allocations leaves many pages nearly empty. They never become free, because Go keeps putting new objects
// into their gaps. After a collection, however, Go starts again with the pages that it filled most recently. Frequent
// collections therefore keep new objects out of the older pages, which can then become free.
func ReleaseWhenIdle(ctx context.Context) error {
	return idleCollector{maxTickBytesForEarlyGC: maxIdleAllocBytes}.run(ctx)
}

// ReleaseAfterBursts is like ReleaseWhenIdle, but does not collect early under a light, steady load, where the extra
// collections would cost too much CPU.
func ReleaseAfterBursts(ctx context.Context) error {
	return idleCollector{maxTickBytesForEarlyGC: maxIdleAllocBytes / 4}.run(ctx)
}

// idleCollector decides every checkInterval whether to run the garbage collector.
type idleCollector struct {
	maxTickBytesForEarlyGC uint64 // limit on the bytes allocated per tick; ignored after a burst
	allocatedAtTick        uint64 // total allocations at the last tick
	allocatedAtCollection  uint64 // total allocations at the last collection
	sawBurst               bool   // a burst of allocations has occurred since the last collection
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

// shouldCollect is called on every tick, and reports whether to collect now. allocated is the number of bytes ever
// allocated, and live is the heap size after the last collection.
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
