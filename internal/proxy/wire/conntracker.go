package wire

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// ConnTracker tracks a server's connections, and shuts them down in stages so that no request is lost. The zero value
// is ready to use.
type ConnTracker struct {
	draining, closingIdleConns atomic.Bool

	mu    sync.Mutex
	conns map[TrackedConn]bool
}

// TrackedConn is a connection that a ConnTracker can shut down.
type TrackedConn interface {
	// CloseWhenIdle closes the connection once its requests are answered, without blocking. Shutdown calls it twice: with
	// unused false to close connections that are between requests, and with unused true to close those that never sent
	// one.
	CloseWhenIdle(unused bool)
}

// Add starts tracking a connection.
func (r *ConnTracker) Add(c TrackedConn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.conns == nil {
		r.conns = map[TrackedConn]bool{}
	}
	r.conns[c] = true
}

// Remove stops tracking a connection.
func (r *ConnTracker) Remove(c TrackedConn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.conns, c)
}

// Draining reports whether each response should tell its client to open a new connection.
func (r *ConnTracker) Draining() bool { return r.draining.Load() }

// Closing reports whether idle connections should be closed.
func (r *ConnTracker) Closing() bool { return r.closingIdleConns.Load() }

// Shutdown drains the connections. For the duration of linger, or until ctx ends, responses tell clients to reconnect.
// Shutdown then closes the idle connections and returns; requests in progress continue. A connection that has not sent
// a request yet gets firstRequestTimeout to do so.
func (r *ConnTracker) Shutdown(ctx context.Context, linger, firstRequestTimeout time.Duration) {
	r.draining.Store(true)
	time.AfterFunc(firstRequestTimeout, func() { r.closeAllWhenIdle(true) })

	select {
	case <-ctx.Done():
	case <-time.After(linger):
	}

	r.closingIdleConns.Store(true)
	r.closeAllWhenIdle(false)
}

func (r *ConnTracker) closeAllWhenIdle(neverUsed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c := range r.conns {
		c.CloseWhenIdle(neverUsed)
	}
}
