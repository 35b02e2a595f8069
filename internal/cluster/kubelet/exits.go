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
	slowRelistInterval    = 10 * time.Second       // when exit events make polling only a fallback

	// fastRelistDuration is how long fastRelistInterval applies after an exit.
	fastRelistDuration = time.Second
)

// runtimeWatcher lists the containers of the node periodically, and after exits, to find the pods that have changed.
type runtimeWatcher struct {
	runtime      *nodeRuntime
	watchExits   func(ctx context.Context, exited func(id string)) error // Config.WatchExits
	onPodChanged func(types.UID)
	log          *slog.Logger

	exited          wake.Signal
	mu              sync.Mutex
	fastRelistUntil time.Time // poll quickly until then, because the runtime's list lags behind exit events
}

// run calls onPodChanged for each pod whose sandboxes or containers change, until ctx is done.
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
			w.notifyChangedPods(previous, current)
			previous = current
		}

		// Poll less often if the runtime reports exits as events. But retry a failed list at the normal rate.
		exitsReported := w.watchExits != nil && err == nil
		select {
		case <-ctx.Done():
			return
		case <-w.exited:
		case <-time.After(w.relistInterval(exitsReported)):
		}
	}
}

// notifyChangedPods compares two results of podFingerprints, and calls onPodChanged for each pod that differs.
func (w *runtimeWatcher) notifyChangedPods(previous, current map[types.UID]string) {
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
}

// followExits triggers a relist whenever the runtime reports a container exit. It reconnects after errors.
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

// triggerRelist makes run list the containers at once, and then frequently for fastRelistDuration.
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
