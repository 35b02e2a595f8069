//go:build linux

package kubelet

import (
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/types"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
)

// monotonic moves a time that the runtime or the API has recorded to the monotonic clock, so that later steps of the
// machine's clock do not affect it. A time in the future, which a clock that was set back leaves, becomes now.
func monotonic(recorded time.Time) time.Time {
	now := time.Now()
	return now.Add(-max(0, now.Sub(recorded)))
}

// restartBackOff spaces out the restarts of one container. The first restart is immediate; then the wait is 10 s,
// doubled each time up to 300 s, and starts over after 10 minutes without a failure (doBackOff of
// pkg/kubelet/kuberuntime).
type restartBackOff struct {
	spec      string // image and resources; a change starts over, as upstream
	delay     time.Duration
	restarted time.Time
	instance  kubecontainer.ContainerID // the last one that has ended
	ended     time.Time
}

// take counts a restart after the end of an instance. If it is too early for one, take only returns when it is due.
func (b *restartBackOff) take(last *kubecontainer.Status) (due time.Time, ok bool) {
	if last.ID != b.instance {
		b.instance, b.ended = last.ID, monotonic(last.FinishedAt)
	}
	if b.ended.Sub(b.restarted) > 2*backOffLimit {
		b.delay = 0
	}
	due = b.ended.Add(b.delay)
	if time.Now().Before(due) {
		return due, false
	}
	b.delay = min(max(2*b.delay, backOffBase), backOffLimit)
	b.restarted = time.Now()
	return due, true
}

// forgetPod drops the failed pulls of a pod that has ended.
func (p *imagePuller) forgetPod(uid types.UID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key := range p.last {
		if strings.HasPrefix(key, string(uid)+"_") { // see pullKey
			delete(p.last, key)
			p.backOff.DeleteEntry(key)
		}
	}
	p.backOff.GC() // of pulls that have succeeded in the end
}
