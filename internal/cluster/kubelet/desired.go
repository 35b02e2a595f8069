//go:build linux

package kubelet

import (
	"context"
	"slices"
	"sync"

	v1 "k8s.io/api/core/v1"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"

	"minato/internal/cluster/kubelet/volumes"
	"minato/internal/sys/wake"
)

// desiredPod is what the worker of a pod has to achieve: above all, the pod as the API has it. Others change it, and
// the worker reads it. It is safe for concurrent use.
type desiredPod struct {
	changed wake.Signal

	mu           sync.Mutex
	latest       *v1.Pod            // nil if the API has never had the pod
	deleted      bool               // the API no longer has the pod
	admitted     bool               // see isAdmitted
	evictedBy    *failureCause      // nil unless the node has evicted the pod
	volumesStale bool               // a ConfigMap or Secret that the pod uses has changed
	loadedImages []string           // newly loaded images that the pod uses
	cancelSync   context.CancelFunc // cancels the current sync
	syncDone     chan struct{}      // closed when that sync has ended
}

// update sets the newest version of the pod; nil means that the API no longer has it.
func (d *desiredPod) update(pod *v1.Pod) {
	d.mu.Lock()
	if pod == nil {
		d.deleted = true
	} else {
		d.latest = pod
	}
	if d.cancelSync != nil && (pod == nil || pod.DeletionTimestamp != nil) {
		d.cancelSync()
	}
	d.mu.Unlock()
	d.changed.Notify()
}

// get returns the newest version of the pod, and whether the API no longer has it.
func (d *desiredPod) get() (pod *v1.Pod, gone bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.latest, d.deleted
}

// beginSync returns a context that also ends when the pod is deleted, or by interrupt. The worker cancels it
// after its sync.
func (d *desiredPod) beginSync(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	d.mu.Lock()
	defer d.mu.Unlock()
	synced := make(chan struct{})
	d.cancelSync = cancel
	d.syncDone = synced
	if d.deleted || d.latest.DeletionTimestamp != nil {
		cancel()
	}
	return ctx, sync.OnceFunc(func() { cancel(); close(synced) })
}

// interruptSync cancels the current sync, and waits until it or ctx has ended.
func (d *desiredPod) interruptSync(ctx context.Context) {
	d.mu.Lock()
	cancel := d.cancelSync
	synced := d.syncDone
	d.mu.Unlock()
	if cancel == nil {
		return
	}
	cancel()
	select {
	case <-synced:
	case <-ctx.Done():
	}
}

// isAdmitted reports whether the pod was admitted, by this or an earlier process, and so uses resources of the node.
// Only admitted pods have a start time. A pod that the API has deleted no longer counts, because its replacement may
// arrive before the last of it is removed.
func (d *desiredPod) isAdmitted() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return !d.deleted && (d.admitted || (d.latest != nil && d.latest.Status.StartTime != nil))
}

func (d *desiredPod) markAdmitted() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.admitted = true
}

// markEvicted makes the worker end the pod.
func (d *desiredPod) markEvicted(cause *failureCause) {
	d.mu.Lock()
	d.evictedBy = cause
	d.mu.Unlock()
	d.changed.Notify()
}

func (d *desiredPod) evictionCause() *failureCause {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.evictedBy
}

// notifyObjectChanged makes the worker update the pod's volumes if the pod uses an object, which has changed.
func (d *desiredPod) notifyObjectChanged(kind volumes.Kind, namespace, name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.latest != nil && d.latest.Namespace == namespace && volumes.PodReferences(d.latest, kind, name) {
		d.volumesStale = true
		d.changed.Notify()
	}
}

// takeVolumesStale reports whether an object that the pod uses has changed since the last call.
func (d *desiredPod) takeVolumesStale() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	stale := d.volumesStale
	d.volumesStale = false
	return stale
}

// notifyImagesLoaded makes the worker try newly loaded images if the pod uses one of them.
func (d *desiredPod) notifyImagesLoaded(images []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.latest != nil && !podutil.VisitContainers(&d.latest.Spec, podutil.AllContainers,
		func(c *v1.Container, _ podutil.ContainerType) bool {
			return !slices.ContainsFunc(requiredImages(d.latest, c), func(image string) bool { return containsImage(images, image) })
		}) {
		d.loadedImages = append(d.loadedImages, images...)
		d.changed.Notify()
	}
}

// takeLoadedImages returns the images that were loaded since the last call.
func (d *desiredPod) takeLoadedImages() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	loaded := d.loadedImages
	d.loadedImages = nil
	return loaded
}
