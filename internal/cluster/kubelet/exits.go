//go:build linux

package kubelet

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"minato/internal/sys/wake"
)

const (
	fastRelistInterval    = 100 * time.Millisecond // right after a container has exited
	defaultRelistInterval = time.Second            // like upstream
	slowRelistInterval    = 10 * time.Second       // while Config.WatchExits reports exits
	fastRelistDuration    = time.Second
)

// runtimeWatcher lists the containers of the node periodically, and after exits, to find the pods that have changed.
type runtimeWatcher struct {
	runtime      *nodeRuntime
	watchExits   func(ctx context.Context, exited func(id string)) error // Config.WatchExits
	onPodChanged func(types.UID)
	log          *slog.Logger

	exited          wake.Signal
	mu              sync.Mutex
	fastRelistUntil time.Time // until then, the runtime may not list yet what it has reported
}

// run calls changed for pods whose sandboxes or containers have changed, until ctx ends.
func (w *runtimeWatcher) run(ctx context.Context) {
	if w.watchExits != nil {
		var following sync.WaitGroup
		defer following.Wait()
		following.Go(func() { w.followExits(ctx) })
	}

	var previous map[types.UID]string
	for {
		current, err := w.runtime.podFingerprints(ctx)
		if err != nil && ctx.Err() == nil {
			w.log.Warn("listing containers failed; trying again", "error", err)
		}

		if err == nil {
			for uid, state := range current {
				if previous[uid] != state {
					w.onPodChanged(uid)
				}
			}
			for uid := range previous {
				if current[uid] == "" {
					w.onPodChanged(uid)
				}
			}
			previous = current
		}

		select {
		case <-ctx.Done():
			return
		case <-w.exited:
		case <-time.After(w.relistInterval(w.watchExits != nil && err == nil)):
		}
	}
}

// followExits has the containers listed whenever one has exited.
func (w *runtimeWatcher) followExits(ctx context.Context) {
	for ctx.Err() == nil {
		err := w.watchExits(ctx, func(string) { w.triggerRelist() })
		if ctx.Err() != nil {
			return
		}
		w.log.Warn("watching for container exits failed; trying again", "error", err)
		w.triggerRelist() // containers may have exited meanwhile
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}

// triggerRelist has the containers listed at once, and frequently for a while.
func (w *runtimeWatcher) triggerRelist() {
	w.mu.Lock()
	w.fastRelistUntil = time.Now().Add(fastRelistDuration)
	w.mu.Unlock()
	w.exited.Notify()
}

func (w *runtimeWatcher) relistInterval(exitsReported bool) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case time.Now().Before(w.fastRelistUntil):
		return fastRelistInterval
	case exitsReported:
		return slowRelistInterval
	}
	return defaultRelistInterval
}
