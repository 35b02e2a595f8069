//go:build linux

package kubelet

import (
	"context"
	"sync"

	v1 "k8s.io/api/core/v1"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"

	"minato/internal/cluster/kubelet/volumes"
	"minato/internal/sys/wake"
)

// desiredPod is the desired state that a worker reconciles: mainly the pod as the API has it. Other goroutines update
// it and the worker reads it. It is safe for concurrent use.
type desiredPod struct {
	changed wake.Signal

	mu           sync.Mutex
	latest       *v1.Pod            // nil if the API has never had the pod
	deleted      bool               // the API no longer has the pod
	admitted     bool               // see isAdmitted
	eviction     *failureCause      // nil unless the node has evicted the pod
	volumesStale bool               // a ConfigMap or Secret that the pod uses has changed
	loadedImages []string           // newly loaded images that the pod uses
	cancelSync   context.CancelFunc // cancels the current sync
	syncDone     chan struct{}      // closed when the current sync has finished
}

// update sets the newest version of the pod; nil means that the API no longer has it.
func (d *desiredPod) update(pod *v1.Pod) {
	d.mu.Lock()
	if pod == nil {
		d.deleted = true
	} else {
		d.latest = pod
	}
	// Interrupt the sync of a deleted pod, so that a slow step such as an image pull does not delay its termination.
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

// beginSync returns the context for one sync. It is canceled when the pod is deleted or interruptSync is called. The
// worker must call the returned function when the sync has finished.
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

	return ctx, sync.OnceFunc(func() {
		cancel()
		close(synced)
	})
}

// interruptSync cancels the current sync and waits until it has finished or ctx is done.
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

// isAdmitted reports whether the pod counts against the node's resources. A pod with a start time in its status was
// admitted, possibly before minato restarted. A pod that is gone from the API no longer counts, so that its replacement
// need not wait for the cleanup.
func (d *desiredPod) isAdmitted() bool {
	d.mu.Lock()
	defer d.mu.Unlock()

	hasStartTime := d.latest != nil && d.latest.Status.StartTime != nil
	return !d.deleted && (d.admitted || hasStartTime)
}

func (d *desiredPod) markAdmitted() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.admitted = true
}

// markEvicted tells the worker to stop the pod and mark it as Failed.
func (d *desiredPod) markEvicted(cause *failureCause) {
	d.mu.Lock()
	d.eviction = cause
	d.mu.Unlock()
	d.changed.Notify()
}

// evictionCause returns why the pod was evicted, or nil if it was not.
func (d *desiredPod) evictionCause() *failureCause {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.eviction
}

// notifyObjectChanged tells the worker to refresh the pod's volumes if the pod uses the changed ConfigMap or Secret.
func (d *desiredPod) notifyObjectChanged(kind volumes.Kind, namespace, name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.latest != nil && d.latest.Namespace == namespace && volumes.PodReferences(d.latest, kind, name) {
		d.volumesStale = true
		d.changed.Notify()
	}
}

// takeVolumesStale reports whether a ConfigMap or Secret that the pod uses has changed since the last call.
func (d *desiredPod) takeVolumesStale() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	stale := d.volumesStale
	d.volumesStale = false
	return stale
}

// notifyImagesLoaded wakes the worker if the pod uses one of the newly loaded images.
func (d *desiredPod) notifyImagesLoaded(images []string) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.latest != nil && usesAnyImage(d.latest, images) {
		d.loadedImages = append(d.loadedImages, images...)
		d.changed.Notify()
	}
}

// usesAnyImage reports whether a container of the pod needs one of the images, which are fully qualified.
func usesAnyImage(pod *v1.Pod, images []string) bool {
	for c := range podutil.ContainerIter(&pod.Spec, podutil.AllContainers) {
		for _, image := range requiredImages(pod, c) {
			if containsImage(images, image) {
				return true
			}
		}
	}
	return false
}

// takeLoadedImages returns the images that were loaded since the last call.
func (d *desiredPod) takeLoadedImages() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	loaded := d.loadedImages
	d.loadedImages = nil
	return loaded
}
