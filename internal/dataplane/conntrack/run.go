//go:build linux

package conntrack

import (
	"context"
	"sync"
	"time"

	"minato/internal/sys/wake"
)

// Run deletes flows in the background until ctx is canceled: those that Clean has postponed, and stale TCP flows. Clean
// does not search for TCP flows itself, because a listing takes the kernel milliseconds even if it finds nothing. Run
// uses the given table instead of the Cleaner's own, so that Clean does not have to wait for it.
func (c *Cleaner) Run(ctx context.Context, table Table) {
	var wg sync.WaitGroup
	wg.Go(func() { c.runPostponedDeletions(ctx, table) })
	wg.Go(func() { c.runUntranslatedCleanup(ctx, table) })
	wg.Go(func() { c.runLostEndpointCleanup(ctx, table) })
	wg.Go(func() { c.runTerminatedEndpointCleanup(ctx, table) })
	wg.Wait()
}

const (
	// searchDelay is how long Run waits before a search for flows, so that one search covers several removed endpoints.
	searchDelay = 100 * time.Millisecond
	// minSearchInterval is the shortest pause between two searches.
	minSearchInterval = time.Second
	// searchPauseFactor makes the pause after a search at least this many times as long as the search.
	searchPauseFactor = 300
)

// runThrottledSearch waits for signal, and then calls search with the endpoints that take returns, until ctx is
// canceled. It pauses after each search, because a rollout removes endpoints all the time.
func runThrottledSearch[M ~map[K]V, K comparable, V any](
	ctx context.Context, signal wake.Signal, take func() M, search func(M),
) {
	var nextSearchAt time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-signal:
		}

		delay := max(searchDelay, time.Until(nextSearchAt))
		if err := wake.Sleep(ctx, delay); err != nil {
			return
		}

		endpoints := take()
		if len(endpoints) == 0 {
			continue
		}

		start := time.Now()
		search(endpoints)
		pause := max(minSearchInterval, searchPauseFactor*time.Since(start))
		nextSearchAt = time.Now().Add(pause)
	}
}
