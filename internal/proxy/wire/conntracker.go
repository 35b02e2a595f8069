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
	// CloseWhenIdle closes the connection once its requests are answered, without blocking. Shutdown calls it twice. With
	// unused false, the target is connections between requests. With unused true, it is connections that never sent a
	// request.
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

// Shutdown starts draining. After linger, or when ctx ends, it tells all connections to close when idle, and returns.
// Requests in progress continue, and a new connection has up to firstRequestTimeout to start its first request.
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
