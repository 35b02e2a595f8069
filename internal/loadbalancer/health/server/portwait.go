package server

import (
	"context"
	"sync"
	"time"
)

// portWaiter lets goroutines wait for ports that another program has, usually kube-proxy. The kernel does not tell when
// a port becomes free, so they try. They take turns, which keeps the cost the same for any number of ports. A program
// that ends frees all its ports, so after a success all try at once.
type portWaiter struct {
	ticker *time.Ticker // costs nothing while nobody waits

	mu    sync.Mutex
	freed chan struct{}
}

func newPortWaiter() *portWaiter {
	return &portWaiter{ticker: time.NewTicker(10 * time.Millisecond), freed: make(chan struct{})}
}

// waitForTurn returns when the caller should try its port again, or ctx ends.
func (w *portWaiter) waitForTurn(ctx context.Context) {
	w.mu.Lock()
	freed := w.freed
	w.mu.Unlock()
	select {
	case <-ctx.Done():
	case <-freed:
	case <-w.ticker.C:
	}
}

// wakeAll ends all waits.
func (w *portWaiter) wakeAll() {
	w.mu.Lock()
	defer w.mu.Unlock()
	close(w.freed)
	w.freed = make(chan struct{})
}
