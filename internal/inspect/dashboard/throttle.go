package dashboard

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// After a read, recent rests for restFactor times as long as the read took, and at least for minRest. So a cluster that
// changes all the time costs a fifth of one CPU at most.
const (
	restFactor = 4
	minRest    = time.Second
)

// recent holds the result of an expensive read, for all open pages together. It reads only while somebody calls
// refresh.
type recent[T any] struct {
	read   func(context.Context) (T, error)
	maxAge time.Duration // after which it reads again although the revision is the same

	stale   atomic.Bool // the last read counts as older than maxAge
	reading sync.Mutex
	last    atomic.Pointer[reading[T]] // nil before the first read
}

type reading[T any] struct {
	value    T
	err      error
	revision uint64
	ended    time.Time
	rest     time.Duration
}

// refresh reads again if that is due.
func (r *recent[T]) refresh(ctx context.Context, revision uint64) {
	r.reading.Lock()
	defer r.reading.Unlock()

	if last := r.last.Load(); last != nil {
		age := time.Since(last.ended)
		if age < last.rest || (!r.stale.Swap(false) && last.err == nil && last.revision == revision && age < r.maxAge) {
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
	r.last.Store(&reading[T]{value, err, revision, time.Now(), max(minRest, restFactor*time.Since(start))})
}

// err returns the error of the last read.
func (r *recent[T]) err() error {
	if last := r.last.Load(); last != nil {
		return last.err
	}
	return nil
}
