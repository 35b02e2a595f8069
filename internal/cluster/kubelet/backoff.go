//go:build linux

package kubelet

import (
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/types"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
)

// toMonotonic moves a time that the runtime or the API has recorded to the monotonic clock, so that later steps of the
// machine's clock do not affect it. A time in the future, which a clock that was set back leaves, becomes now.
func toMonotonic(recorded time.Time) time.Time {
	now := time.Now()
	return now.Add(-max(0, now.Sub(recorded)))
}

// restartBackOff spaces out the restarts of one container. The first restart is immediate; then the wait is 10 s,
// doubled each time up to 300 s, and starts over after 10 minutes without a failure (doBackOff of
// pkg/kubelet/kuberuntime).
type restartBackOff struct {
	spec         string // image and resources; a change starts over, as upstream
	delay        time.Duration
	restartedAt  time.Time
	lastExitedID kubecontainer.ContainerID // the last one that has ended
	exitedAt     time.Time
}

// tryRestart counts a restart after the end of an instance. If it is too early for one, take only returns when it is due.
func (b *restartBackOff) tryRestart(last *kubecontainer.Status) (due time.Time, ok bool) {
	if last.ID != b.lastExitedID {
		b.lastExitedID, b.exitedAt = last.ID, toMonotonic(last.FinishedAt)
	}
	if b.exitedAt.Sub(b.restartedAt) > 2*maxBackOff {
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

// forgetPod drops the failed pulls of a pod that has ended.
func (p *imagePuller) forgetPod(uid types.UID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key := range p.lastFailure {
		if strings.HasPrefix(key, string(uid)+"_") { // see pullKey
			delete(p.lastFailure, key)
			p.backOff.DeleteEntry(key)
		}
	}
	p.backOff.GC() // of pulls that have succeeded in the end
}
