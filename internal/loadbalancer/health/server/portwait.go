package server

import (
	"context"
	"sync"
	"time"
)

// vacancies lets goroutines wait for ports that another program has, usually kube-proxy. The kernel does not tell when
// a port becomes free, so they try. They take turns, which keeps the cost the same for any number of ports. A program
// that ends frees all its ports, so after a success all try at once.
type vacancies struct {
	turns *time.Ticker // costs nothing while nobody waits

	mu    sync.Mutex
	freed chan struct{}
}

func newVacancies() *vacancies {
	return &vacancies{turns: time.NewTicker(10 * time.Millisecond), freed: make(chan struct{})}
}

// await returns when the caller should try its port again, or ctx ends.
func (v *vacancies) await(ctx context.Context) {
	v.mu.Lock()
	freed := v.freed
	v.mu.Unlock()
	select {
	case <-ctx.Done():
	case <-freed:
	case <-v.turns.C:
	}
}

// wakeAll ends all waits.
func (v *vacancies) wakeAll() {
	v.mu.Lock()
	defer v.mu.Unlock()
	close(v.freed)
	v.freed = make(chan struct{})
}
