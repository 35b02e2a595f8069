package dashboard

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// After a read, recent rests for cooldownFactor times as long as the read took, and at least for minCooldown. So a cluster that
// changes all the time costs a fifth of one CPU at most.
const (
	cooldownFactor = 4
	minCooldown    = time.Second
)

// throttledReader holds the result of an expensive read, for all open pages together. It reads only while somebody calls
// refresh.
type throttledReader[T any] struct {
	read   func(context.Context) (T, error)
	maxAge time.Duration // after which it reads again although the revision is the same

	stale  atomic.Bool // the last read counts as older than maxAge
	readMu sync.Mutex
	last   atomic.Pointer[readResult[T]] // nil before the first read
}

type readResult[T any] struct {
	value      T
	err        error
	revision   uint64
	finishedAt time.Time
	cooldown   time.Duration
}

// refresh reads again if that is due.
func (r *throttledReader[T]) refresh(ctx context.Context, revision uint64) {
	r.readMu.Lock()
	defer r.readMu.Unlock()

	if last := r.last.Load(); last != nil {
		age := time.Since(last.finishedAt)
		if age < last.cooldown || (!r.stale.Swap(false) && last.err == nil && last.revision == revision && age < r.maxAge) {
			return
		}
	}

	if ctx.Err() != nil { // the page was closed while another one was reading
		return
	}

	start := time.Now()
	value, err := r.read(ctx)
	if ctx.Err() != nil { // the page was closed, so the result may be incomplete
		return
	}
	r.last.Store(&readResult[T]{value, err, revision, time.Now(), max(minCooldown, cooldownFactor*time.Since(start))})
}

// lastError returns the error of the last read.
func (r *throttledReader[T]) lastError() error {
	if last := r.last.Load(); last != nil {
		return last.err
	}
	return nil
}
