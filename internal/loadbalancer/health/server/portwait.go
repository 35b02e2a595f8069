package server

import (
	"context"
	"sync"
	"time"
)

// portWaiter paces goroutines that wait for ports held by another process, usually kube-proxy. The kernel does not
// signal when a port is released, so they have to poll. They take turns, which keeps the cost constant for any number
// of ports. An exiting process releases all its ports together, so after one success all waiters retry at once.
type portWaiter struct {
	ticker *time.Ticker // each tick lets one waiting goroutine retry its port

	mu        sync.Mutex
	portFreed chan struct{}
}

func newPortWaiter() *portWaiter {
	return &portWaiter{ticker: time.NewTicker(10 * time.Millisecond), portFreed: make(chan struct{})}
}

// waitForTurn blocks until the caller should retry its port, or until ctx is done.
func (w *portWaiter) waitForTurn(ctx context.Context) {
	w.mu.Lock()
	freed := w.portFreed
	w.mu.Unlock()

	select {
	case <-ctx.Done():
	case <-freed:
	case <-w.ticker.C:
	}
}

// wakeAll unblocks every goroutine in waitForTurn.
func (w *portWaiter) wakeAll() {
	w.mu.Lock()
	defer w.mu.Unlock()
	close(w.portFreed)
	w.portFreed = make(chan struct{})
}
