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
	pollBusy   = 100 * time.Millisecond // right after a container has exited
	pollIdle   = time.Second            // like upstream
	pollQuiet  = 10 * time.Second       // while Config.WatchExits reports exits
	busyPeriod = time.Second
)

// runtimeWatcher lists the containers of the node periodically, and after exits, to find the pods that have changed.
type runtimeWatcher struct {
	runtime *nodeRuntime
	exits   func(ctx context.Context, exited func(id string)) error // Config.WatchExits
	changed func(types.UID)
	log     *slog.Logger

	exited wake.Signal
	mu     sync.Mutex
	busy   time.Time // until then, the runtime may not list yet what it has reported
}

// run calls changed for pods whose sandboxes or containers have changed, until ctx ends.
func (w *runtimeWatcher) run(ctx context.Context) {
	if w.exits != nil {
		var following sync.WaitGroup
		defer following.Wait()
		following.Go(func() { w.followExits(ctx) })
	}

	var before map[types.UID]string
	for {
		now, err := w.runtime.fingerprints(ctx)
		if err != nil && ctx.Err() == nil {
			w.log.Warn("listing containers failed; trying again", "error", err)
		}

		if err == nil {
			for uid, state := range now {
				if before[uid] != state {
					w.changed(uid)
				}
			}
			for uid := range before {
				if now[uid] == "" {
					w.changed(uid)
				}
			}
			before = now
		}

		select {
		case <-ctx.Done():
			return
		case <-w.exited:
		case <-time.After(w.interval(w.exits != nil && err == nil)):
		}
	}
}

// followExits has the containers listed whenever one has exited.
func (w *runtimeWatcher) followExits(ctx context.Context) {
	for ctx.Err() == nil {
		err := w.exits(ctx, func(string) { w.expect() })
		if ctx.Err() != nil {
			return
		}
		w.log.Warn("watching for container exits failed; trying again", "error", err)
		w.expect() // containers may have exited meanwhile
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}

// expect has the containers listed at once, and frequently for a while.
func (w *runtimeWatcher) expect() {
	w.mu.Lock()
	w.busy = time.Now().Add(busyPeriod)
	w.mu.Unlock()
	w.exited.Notify()
}

func (w *runtimeWatcher) interval(reported bool) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case time.Now().Before(w.busy):
		return pollBusy
	case reported:
		return pollQuiet
	}
	return pollIdle
}
