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

// statusWriter writes the latest status of each pod to the API, one pod at a time, and retries while the API is down.
// It skips a status that is superseded before it is written. A write is complete once the API's newest version of the
// pod has the wanted status.
type statusWriter struct {
	client kubernetes.Interface
	log    *slog.Logger

	mu      sync.Mutex
	pods    map[types.UID]*statusEntry
	changed wake.Signal
}

// statusEntry tracks the wanted and the stored status of one pod. Both contain only the conditions that the kubelet
// owns.
type statusEntry struct {
	id            podIdentity
	objectUID     types.UID // UID of the pod in the API; empty if the API has no such pod
	wanted        v1.PodStatus
	stored        v1.PodStatus    // the status that the API has at storedVersion
	storedVersion uint64          // newest resource version seen in the watch or a patch response
	queued        bool            // wanted may differ from stored, so a write is pending
	waiters       []chan struct{} // closed when wanted is written or the pod is gone
}

func newStatusWriter(client kubernetes.Interface, log *slog.Logger) *statusWriter {
	return &statusWriter{client: client, log: log, pods: make(map[types.UID]*statusEntry), changed: wake.New()}
}

// setStatus queues a new status for a pod. objectUID is the UID of the pod in the API; while it is empty, the status is
// kept but not written. Conditions owned by other components are left alone.
func (w *statusWriter) setStatus(pod *v1.Pod, objectUID types.UID, s v1.PodStatus) {
	w.mu.Lock()
	defer w.mu.Unlock()

	entry := w.pods[pod.UID]
	if entry == nil {
		entry = &statusEntry{id: identityOfPod(pod)}
		w.pods[pod.UID] = entry
	}
	if entry.objectUID != objectUID { // a new entry, or a static pod whose mirror pod was replaced
		entry.objectUID = objectUID
		entry.stored = withoutForeignConditions(pod.Status)
		entry.storedVersion = resourceVersion(pod)
	}

	entry.observePod(pod)
	entry.wanted = withoutForeignConditions(s)
	if entry.queued || entry.objectUID == "" || apiequality.Semantic.DeepEqual(entry.stored, entry.wanted) {
		return
	}

	entry.queued = true
	w.changed.Notify()
}

// observePod records the stored status of pod, unless a newer version is already known. Watch events and patch
// responses can arrive in any order.
func (e *statusEntry) observePod(pod *v1.Pod) {
	if v := resourceVersion(pod); v > e.storedVersion {
		e.stored = withoutForeignConditions(pod.Status)
		e.storedVersion = v
	}
}

// withoutForeignConditions returns s with only the conditions that the kubelet owns.
func withoutForeignConditions(s v1.PodStatus) v1.PodStatus {
	isForeign := func(c v1.PodCondition) bool { return !isKubeletCondition(c) }
	s.Conditions = slices.DeleteFunc(slices.Clone(s.Conditions), isForeign)
	return s
}

// resourceVersion returns the pod's resource version, which increases with every write, or 0 if there is none.
func resourceVersion(pod *v1.Pod) uint64 {
	v, err := strconv.ParseUint(pod.ResourceVersion, 10, 64)
	if err != nil {
		return 0
	}
	return v
}

// waitWritten waits until the last status set for a pod is written, or the pod no longer exists.
func (w *statusWriter) waitWritten(ctx context.Context, uid types.UID) error {
	w.mu.Lock()
	entry := w.pods[uid]
	if entry == nil || !entry.queued {
		w.mu.Unlock()
		return nil
	}

	done := make(chan struct{})
	entry.waiters = append(entry.waiters, done)
	w.mu.Unlock()

	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (w *statusWriter) forgetPod(uid types.UID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if p := w.pods[uid]; p != nil {
		p.markWritten()
		delete(w.pods, uid)
	}
}

// markWritten dequeues the entry and wakes the callers of waitWritten.
func (e *statusEntry) markWritten() {
	e.queued = false
	for _, waiter := range e.waiters {
		close(waiter)
	}
	e.waiters = nil
}

// run writes queued statuses until ctx is done.
func (w *statusWriter) run(ctx context.Context) {
	for {
		entry := w.nextQueued()
		if entry == nil {
			select {
			case <-ctx.Done():
				return
			case <-w.changed:
			}
			continue
		}

		if err := w.writeStatus(ctx, entry); err != nil {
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

// nextQueued returns any pod with something to write, or nil.
func (w *statusWriter) nextQueued() *statusEntry {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, p := range w.pods {
		if p.queued {
			return p
		}
	}
	return nil
}

// writeStatus patches a pod if its status in the API differs from the wanted one, and dequeues it otherwise. After a
// patch the pod stays queued, so that the next call compares again. Another writer, such as the node controller, may
// have changed the same conditions meanwhile.
func (w *statusWriter) writeStatus(ctx context.Context, entry *statusEntry) error {
	w.mu.Lock()
	id := entry.id
	sent := entry.wanted
	versionBefore := entry.storedVersion
	patch, err := statusPatch(entry.objectUID, entry.stored, sent)
	if err != nil || patch == nil {
		entry.markWritten()
		w.mu.Unlock()
		return err
	}
	w.mu.Unlock()

	patched, err := w.client.CoreV1().Pods(id.namespace).Patch(ctx, id.name, types.StrategicMergePatchType, patch,
		metav1.PatchOptions{}, "status")

	w.mu.Lock()
	defer w.mu.Unlock()

	switch {
	case apierrors.IsNotFound(err) || apierrors.IsConflict(err): // the pod was deleted, or another pod has its name
		entry.markWritten()
		return nil
	case apierrors.IsInvalid(err): // trying again would not help, and would delay other pods
		w.log.Error("the API rejected a pod's status", "pod", id, "error", err)
		entry.markWritten()
		return nil
	case err != nil:
		return fmt.Errorf("patch the status of pod %s: %w", id, err)
	}

	entry.observePod(patched)
	// An unchanged resource version means that the API found nothing to change. Treat the sent status as stored, or the
	// same patch would be sent forever.
	if entry.storedVersion == versionBefore {
		entry.stored = sent
	}
	return nil
}

// statusPatch returns a patch from one pod status to another, or nil if they are equal. The patch holds only the
// differences, so it keeps the fields of other writers. It includes the UID, so it fails for another pod of the same
// name.
func statusPatch(object types.UID, from, to v1.PodStatus) ([]byte, error) {
	patch, err := mergePatch(&v1.Pod{Status: from}, &v1.Pod{Status: to})
	if err != nil || string(patch) == "{}" {
		return nil, err
	}
	return fmt.Appendf(nil, `{"metadata":{"uid":%q},%s`, object, patch[1:]), nil // [1:] drops the patch's own "{"
}
