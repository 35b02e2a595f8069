package dashboard

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// After each read, a throttledReader waits cooldownFactor times as long as the read took, and at least minCooldown. So
// a cluster that changes constantly costs at most a fifth of one CPU. It goes by the shorter of the last two reads,
// because a single slow one has usually waited for a node that has just failed.
const (
	cooldownFactor = 4
	minCooldown    = time.Second
)

// throttledReader caches the result of an expensive read and shares it among all open pages. It reads only when refresh
// is called.
type throttledReader[T any] struct {
	read   func(context.Context) (T, error)
	maxAge time.Duration // an older result is read again even if the revision is unchanged

	isStale atomic.Bool // if true, the next refresh reads again even if the result is recent
	readMu  sync.Mutex
	last    atomic.Pointer[readResult[T]] // nil before the first read
}

type readResult[T any] struct {
	value      T
	err        error
	revision   uint64
	finishedAt time.Time
	duration   time.Duration
	cooldown   time.Duration
}

// refresh repeats the read if the last result failed or is out of date, unless the cooldown is still running.
func (r *throttledReader[T]) refresh(ctx context.Context, revision uint64) {
	r.readMu.Lock()
	defer r.readMu.Unlock()

	if last := r.last.Load(); last != nil {
		age := time.Since(last.finishedAt)
		if age < last.cooldown {
			return
		}

		stale := r.isStale.Swap(false)
		upToDate := !stale && last.err == nil && last.revision == revision && age < r.maxAge
		if upToDate {
			return
		}
	}

	if ctx.Err() != nil { // the browser disconnected while this call waited for the lock
		return
	}

	start := time.Now()
	value, err := r.read(ctx)
	if ctx.Err() != nil { // the browser disconnected, so the result may be incomplete
		return
	}

	duration := time.Since(start)
	typical := duration
	if last := r.last.Load(); last != nil {
		typical = min(duration, last.duration)
	}

	r.last.Store(&readResult[T]{
		value:      value,
		err:        err,
		revision:   revision,
		finishedAt: time.Now(),
		duration:   duration,
		cooldown:   max(minCooldown, cooldownFactor*typical),
	})
}

// lastValue returns the result of the last read, or the zero value before the first.
func (r *throttledReader[T]) lastValue() (value T) {
	if last := r.last.Load(); last != nil {
		return last.value
	}
	return value
}

func (r *throttledReader[T]) lastError() error {
	if last := r.last.Load(); last != nil {
		return last.err
	}
	return nil
}
