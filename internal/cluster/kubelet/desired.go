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

	mu       sync.Mutex
	newest   *v1.Pod            // nil if the API has never had the pod
	gone     bool               // the API no longer has the pod
	admitted bool               // see isAdmitted
	evicted  *verdict           // nil unless the node has evicted the pod
	stale    bool               // a ConfigMap or Secret that the pod uses has changed
	loaded   []string           // newly loaded images that the pod uses
	cancel   context.CancelFunc // cancels the current sync
	synced   chan struct{}      // closed when that sync has ended
}

// update sets the newest version of the pod; nil means that the API no longer has it.
func (d *desiredPod) update(pod *v1.Pod) {
	d.mu.Lock()
	if pod == nil {
		d.gone = true
	} else {
		d.newest = pod
	}
	if d.cancel != nil && (pod == nil || pod.DeletionTimestamp != nil) {
		d.cancel()
	}
	d.mu.Unlock()
	d.changed.Notify()
}

// get returns the newest version of the pod, and whether the API no longer has it.
func (d *desiredPod) get() (pod *v1.Pod, gone bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.newest, d.gone
}

// untilDeleted returns a context that also ends when the pod is deleted, or by interrupt. The worker cancels it
// after its sync.
func (d *desiredPod) untilDeleted(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	d.mu.Lock()
	defer d.mu.Unlock()
	synced := make(chan struct{})
	d.cancel = cancel
	d.synced = synced
	if d.gone || d.newest.DeletionTimestamp != nil {
		cancel()
	}
	return ctx, sync.OnceFunc(func() { cancel(); close(synced) })
}

// interrupt cancels the current sync, and waits until it or ctx has ended.
func (d *desiredPod) interrupt(ctx context.Context) {
	d.mu.Lock()
	cancel := d.cancel
	synced := d.synced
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
	return !d.gone && (d.admitted || (d.newest != nil && d.newest.Status.StartTime != nil))
}

func (d *desiredPod) admit() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.admitted = true
}

// evict makes the worker end the pod.
func (d *desiredPod) evict(why *verdict) {
	d.mu.Lock()
	d.evicted = why
	d.mu.Unlock()
	d.changed.Notify()
}

func (d *desiredPod) eviction() *verdict {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.evicted
}

// refresh makes the worker update the pod's volumes if the pod uses an object, which has changed.
func (d *desiredPod) refresh(kind volumes.Kind, namespace, name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.newest != nil && d.newest.Namespace == namespace && volumes.PodReferences(d.newest, kind, name) {
		d.stale = true
		d.changed.Notify()
	}
}

// takeStale reports whether an object that the pod uses has changed since the last call.
func (d *desiredPod) takeStale() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	stale := d.stale
	d.stale = false
	return stale
}

// offer makes the worker try newly loaded images if the pod uses one of them.
func (d *desiredPod) offer(images []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.newest != nil && !podutil.VisitContainers(&d.newest.Spec, podutil.AllContainers,
		func(c *v1.Container, _ podutil.ContainerType) bool {
			return !slices.ContainsFunc(imagesOf(d.newest, c), func(image string) bool { return contains(images, image) })
		}) {
		d.loaded = append(d.loaded, images...)
		d.changed.Notify()
	}
}

// takeLoaded returns the images that were loaded since the last call.
func (d *desiredPod) takeLoaded() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	loaded := d.loaded
	d.loaded = nil
	return loaded
}
