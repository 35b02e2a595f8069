// Package wake lets a goroutine wait until it has work to do, or for some time.
package wake

import (
	"context"
	"time"
)

// A Signal wakes the goroutine that receives from it. Notifications that arrive before the goroutine receives are
// merged into one, so the goroutine must look at everything that may have changed. All methods are safe for concurrent
// use.
type Signal chan struct{}

// New returns a Signal without a pending notification.
func New() Signal { return make(Signal, 1) }

// Notify wakes the receiver. It never blocks.
func (s Signal) Notify() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// Sleep waits for d. If ctx ends first, it returns the cause.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(d):
		return nil
	}
}
