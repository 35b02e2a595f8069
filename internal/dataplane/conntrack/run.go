//go:build linux

package conntrack

import (
	"context"
	"sync"
	"time"

	"minato/internal/sys/wake"
)

// Run deletes flows until ctx ends: the unanswered ones of UDP that Clean has left, and those of TCP. Clean does not
// search for the latter, because listing flows takes the kernel milliseconds even if there are none. Run uses t instead
// of the Cleaner's own table, because Clean would have to wait if they shared one.
func (c *Cleaner) Run(ctx context.Context, t Table) {
	var all sync.WaitGroup
	all.Go(func() { c.runPostponedCleanup(ctx, t) })
	all.Go(func() { c.runUntranslatedCleanup(ctx, t) })
	all.Go(func() { c.runLostCleanup(ctx, t) })
	all.Go(func() { c.runTerminatedCleanup(ctx, t) })
	all.Wait()
}

// How long Run collects endpoints that disappeared, and the shortest time between two searches for their flows.
const (
	searchDelay       = 100 * time.Millisecond
	minSearchInterval = time.Second
	searchPauseFactor = 300 // the pause is also at least this many times as long as the last search
)

// runThrottledSearch searches for the flows of the endpoints that take returns. It pauses after each search, because a
// rollout removes endpoints all the time.
func runThrottledSearch[M ~map[K]V, K comparable, V any](ctx context.Context, work wake.Signal, take func() M,
	search func(M)) {
	var next time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-work:
		}
		if wake.Sleep(ctx, max(searchDelay, time.Until(next))) != nil {
			return
		}
		if endpoints := take(); len(endpoints) > 0 {
			start := time.Now()
			search(endpoints)
			next = time.Now().Add(max(minSearchInterval, searchPauseFactor*time.Since(start)))
		}
	}
}
