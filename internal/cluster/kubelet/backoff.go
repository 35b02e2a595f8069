//go:build linux

package kubelet

import (
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/types"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
)

// toMonotonic converts a timestamp from the runtime or the API to the monotonic clock, so that later changes of the
// system clock do not affect it. A timestamp in the future, left by a clock that was set back, becomes now.
func toMonotonic(recorded time.Time) time.Time {
	now := time.Now()
	return now.Add(-max(0, now.Sub(recorded)))
}

// restartBackOff spaces out the restarts of one container. The first restart is immediate; then the wait is 10 s,
// doubled each time up to 300 s, and starts over after 10 minutes without a failure (doBackOff of
// pkg/kubelet/kuberuntime).
type restartBackOff struct {
	imageAndResources string // a change of these resets the back-off, as in upstream
	delay             time.Duration
	restartedAt       time.Time
	lastExitedID      kubecontainer.ContainerID // the last instance that exited
	exitedAt          time.Time
}

// tryRestart reports whether the container may restart after its last instance exited, and when the restart is due. If
// it may, tryRestart records the restart and increases the delay.
func (b *restartBackOff) tryRestart(last *kubecontainer.Status) (due time.Time, ok bool) {
	// Convert the exit time to the monotonic clock only once, so that a later change of the system clock cannot move it.
	if last.ID != b.lastExitedID {
		b.lastExitedID = last.ID
		b.exitedAt = toMonotonic(last.FinishedAt)
	}
	if b.exitedAt.Sub(b.restartedAt) > 2*maxBackOff { // the instance ran long enough to reset the back-off
		b.delay = 0
	}

	due = b.exitedAt.Add(b.delay)
	if time.Now().Before(due) {
		return due, false
	}

	b.delay = min(max(2*b.delay, initialBackOff), maxBackOff)
	b.restartedAt = time.Now()
	return due, true
}

// forgetPod drops the pull failures and back-offs of a pod that is gone.
func (p *imagePuller) forgetPod(uid types.UID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key := range p.lastFailure {
		if strings.HasPrefix(key, string(uid)+"_") { // see pullKey
			delete(p.lastFailure, key)
			p.backOff.DeleteEntry(key)
		}
	}
	p.backOff.GC() // expires the entries of pulls that eventually succeeded
}
