package wire

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// ConnTracker has the connections of an engine, and ends them in steps that lose no request. The zero value is empty.
type ConnTracker struct {
	draining, closing atomic.Bool

	mu    sync.Mutex
	conns map[TrackedConn]bool
}

// TrackedConn is a connection in a Roster.
type TrackedConn interface {
	// CloseWhenIdle ends the connection once its requests are answered, and does not wait for that. It is called twice:
	// unused says that the time for a first request is over.
	CloseWhenIdle(unused bool)
}

// Add enters a connection.
func (r *ConnTracker) Add(c TrackedConn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.conns == nil {
		r.conns = map[TrackedConn]bool{}
	}
	r.conns[c] = true
}

// Remove forgets a connection.
func (r *ConnTracker) Remove(c TrackedConn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.conns, c)
}

// Draining reports whether each response should tell its client to open a new connection.
func (r *ConnTracker) Draining() bool { return r.draining.Load() }

// Closing reports whether idle connections should be closed.
func (r *ConnTracker) Closing() bool { return r.closing.Load() }

// Shutdown begins to drain. After linger, or when ctx ends, it dismisses the connections and returns. Requests under
// way go on, and a connection has at most the time first to begin its first one.
func (r *ConnTracker) Shutdown(ctx context.Context, linger, firstRequestTimeout time.Duration) {
	r.draining.Store(true)
	time.AfterFunc(firstRequestTimeout, func() { r.closeAllWhenIdle(true) })
	select {
	case <-ctx.Done():
	case <-time.After(linger):
	}
	r.closing.Store(true)
	r.closeAllWhenIdle(false)
}

func (r *ConnTracker) closeAllWhenIdle(unused bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c := range r.conns {
		c.CloseWhenIdle(unused)
	}
}
