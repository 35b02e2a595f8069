//go:build linux

package kubelet

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"time"

	v1 "k8s.io/api/core/v1"
	apiequality "k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"

	"minato/internal/sys/wake"
)

// statusWriter writes the newest status of each pod to the API, one pod after the other, and tries again while the API
// is down. It skips a status that was replaced by a newer one. A status counts as written when it matches the newest
// known version of the pod, be it from a watch or from the answer to a write.
type statusWriter struct {
	client kubernetes.Interface
	log    *slog.Logger

	mu      sync.Mutex
	pods    map[types.UID]*written
	changed wake.Signal
}

// written is the status of a pod that is being written. It contains only the conditions that kubelets write.
type written struct {
	id      identity
	object  types.UID // UID of the pod in the API; empty if the API has no such pod
	wanted  v1.PodStatus
	api     v1.PodStatus    // the API's, as of version
	version uint64          // newest resource version seen in a watch or an answer
	queued  bool            // wanted may have to be written
	waiters []chan struct{} // closed when wanted is written or the pod is gone
}

func newStatusWriter(client kubernetes.Interface, log *slog.Logger) *statusWriter {
	return &statusWriter{client: client, log: log, pods: make(map[types.UID]*written), changed: wake.New()}
}

// set replaces the status to write for a pod. object is the UID of the pod in the API; while it is empty, the status is
// kept and not written. Conditions that others write stay as they are.
func (w *statusWriter) set(pod *v1.Pod, object types.UID, s v1.PodStatus) {
	w.mu.Lock()
	defer w.mu.Unlock()

	p := w.pods[pod.UID]
	if p == nil {
		p = &written{id: identify(pod)}
		w.pods[pod.UID] = p
	}
	if p.object != object { // the first time, or a static pod has a new mirror pod
		p.object, p.api, p.version = object, ownStatus(pod.Status), versionOf(pod)
	}

	p.observe(pod)
	p.wanted = ownStatus(s)
	if p.queued || p.object == "" || apiequality.Semantic.DeepEqual(p.api, p.wanted) {
		return
	}

	p.queued = true
	w.changed.Notify()
}

// observe takes up a version of the pod, unless a newer one is known: the watch and the answer to a write can arrive in
// any order.
func (p *written) observe(pod *v1.Pod) {
	if v := versionOf(pod); v > p.version {
		p.api = ownStatus(pod.Status)
		p.version = v
	}
}

// ownStatus returns a status without the conditions that others write.
func ownStatus(s v1.PodStatus) v1.PodStatus {
	s.Conditions = slices.DeleteFunc(slices.Clone(s.Conditions), func(c v1.PodCondition) bool { return !ownCondition(c) })
	return s
}

// versionOf returns the pod's resource version, which increases with every write, or 0 if there is none.
func versionOf(pod *v1.Pod) uint64 {
	v, err := strconv.ParseUint(pod.ResourceVersion, 10, 64)
	if err != nil {
		return 0
	}
	return v
}

// flush waits until the last status set for a pod is written, or the pod no longer exists.
func (w *statusWriter) flush(ctx context.Context, uid types.UID) error {
	w.mu.Lock()
	p := w.pods[uid]
	if p == nil || !p.queued {
		w.mu.Unlock()
		return nil
	}

	done := make(chan struct{})
	p.waiters = append(p.waiters, done)
	w.mu.Unlock()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// forget drops a pod that is gone.
func (w *statusWriter) forget(uid types.UID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if p := w.pods[uid]; p != nil {
		p.release()
		delete(w.pods, uid)
	}
}

// release marks the status as written and wakes those who wait for it.
func (p *written) release() {
	p.queued = false
	for _, waiter := range p.waiters {
		close(waiter)
	}
	p.waiters = nil
}

// run writes until ctx ends.
func (w *statusWriter) run(ctx context.Context) {
	for {
		p := w.next()
		if p == nil {
			select {
			case <-ctx.Done():
				return
			case <-w.changed:
			}
			continue
		}

		if err := w.write(ctx, p); err != nil {
			if ctx.Err() != nil {
				return
			}
			w.log.Warn("writing a pod's status failed; trying again", "error", err)
			select {
			case <-ctx.Done():
				return
			case <-time.After(time.Second):
			}
		}
	}
}

// next returns any pod with something to write, or nil.
func (w *statusWriter) next() *written {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, p := range w.pods {
		if p.queued {
			return p
		}
	}
	return nil
}

// write patches a pod if the status in the API differs from the wanted one. After a patch, the pod stays queued, to
// compare again: the node controller, for example, may have written the same conditions meanwhile.
func (w *statusWriter) write(ctx context.Context, p *written) error {
	w.mu.Lock()
	id := p.id
	sent := p.wanted
	version := p.version
	patch, err := statusPatch(p.object, p.api, sent)
	if err != nil || patch == nil {
		p.release()
		w.mu.Unlock()
		return err
	}

	w.mu.Unlock()

	answer, err := w.client.CoreV1().Pods(id.namespace).Patch(ctx, id.name, types.StrategicMergePatchType, patch,
		metav1.PatchOptions{}, "status")
	w.mu.Lock()
	defer w.mu.Unlock()

	switch {
	case apierrors.IsNotFound(err) || apierrors.IsConflict(err): // the pod was deleted, or another pod has its name
		p.release()
		return nil
	case apierrors.IsInvalid(err): // trying again would not help, and would delay other pods
		w.log.Error("the API rejected a pod's status", "pod", id, "error", err)
		p.release()
		return nil
	case err != nil:
		return fmt.Errorf("patch the status of pod %s: %w", id, err)
	}

	p.observe(answer)
	if p.version == version {
		p.api = sent // the patch changed nothing, so both statuses mean the same
	}
	return nil
}

// statusPatch returns a patch with only the differences, so that it keeps what others write, or nil if there are none.
// With the UID in it, the patch fails for another pod of the same name.
func statusPatch(object types.UID, from, to v1.PodStatus) ([]byte, error) {
	patch, err := mergePatch(&v1.Pod{Status: from}, &v1.Pod{Status: to})
	if err != nil || string(patch) == "{}" {
		return nil, err
	}
	return fmt.Appendf(nil, `{"metadata":{"uid":%q},%s`, object, patch[1:]), nil
}
