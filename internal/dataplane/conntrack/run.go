//go:build linux

package conntrack

import (
	"context"
	"sync"
	"time"

	"minato/internal/sys/wake"
)

// Run deletes stale TCP flows, and the flows that Clean has postponed, until ctx is canceled. This happens in the
// background because listing flows takes milliseconds even if it finds nothing. table should be a separate connection,
// so that Run does not block Clean.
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
	// searchPauseFactor limits the CPU time spent on listing flows: a search of 10 ms is followed by a pause of 3 s.
	searchPauseFactor = 300
)

// runThrottledSearch runs until ctx is canceled. On each signal, it gets the queued endpoints from take and passes them
// to search. It pauses between searches, because a rollout removes endpoints all the time.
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
