//go:build linux

package kubelet

import (
	"context"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"minato/internal/cluster/images"
	"minato/internal/cluster/kubelet/volumes"
)

// podWorkers holds the worker of each pod of the node. It is safe for concurrent use.
type podWorkers struct {
	services *podServices
	ended    func() // called when a worker has ended

	mu      sync.Mutex
	workers map[types.UID]*worker
	running sync.WaitGroup
}

// update passes a version of a pod to its worker, and starts a worker if there is none; nil means that the API does not
// have the pod. A worker ends when nothing is left of its pod.
func (p *podWorkers) update(ctx context.Context, id identity, pod *v1.Pod) {
	p.mu.Lock()
	defer p.mu.Unlock()

	w := p.workers[id.uid]
	if w == nil {
		w = newWorker(p.services, id)
		p.workers[id.uid] = w
		p.running.Go(func() {
			w.run(ctx)
			p.mu.Lock()
			delete(p.workers, id.uid)
			p.mu.Unlock()
			p.ended()
		})
	}
	w.desired.update(pod)
}

// gone tells a pod's worker, if there is one, that the API no longer has the pod.
func (p *podWorkers) gone(uid types.UID) {
	if w := p.find(uid); w != nil {
		w.desired.update(nil)
	}
}

// removeOrphans finds what an earlier process has left of pods that the API no longer has, and starts workers to remove
// it.
func (p *podWorkers) removeOrphans(ctx context.Context) {
	runtime := p.services.runtime
	log := p.services.log
	sandboxes, err := runtime.sandboxes(ctx)
	for ; err != nil && ctx.Err() == nil; sandboxes, err = runtime.sandboxes(ctx) {
		log.Warn("looking for deleted pods failed; trying again", "error", err)
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}
	}

	var found []identity
	for _, s := range sandboxes {
		found = append(found, identityOf(s.Labels))
	}

	for _, folder := range entryNames(runtime.logsDir, log) { // podDisk.remove removes this folder last
		if id, ok := podOfLogs(folder); ok {
			found = append(found, id)
		}
	}

	for _, uid := range entryNames(p.services.volumes.Dir, log) {
		found = append(found, identity{uid: types.UID(uid)})
	}

	for _, id := range found {
		if p.find(id.uid) == nil {
			log.Info("removing a pod that is no longer in the API", "pod", id, "uid", id.uid)
			p.update(ctx, id, nil)
		}
	}
}

// entryNames returns the names of the entries of a folder, and none if the folder does not exist.
func entryNames(dir string, log *slog.Logger) (names []string) {
	entries, err := os.ReadDir(dir)
	if err != nil && !os.IsNotExist(err) {
		log.Warn("cannot look for files of deleted pods", "error", err)
	}
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return names
}

// find returns the worker of a pod, or nil.
func (p *podWorkers) find(uid types.UID) *worker {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.workers[uid]
}

// has reports whether any pod of this name has a worker.
func (p *podWorkers) has(name types.NamespacedName) bool {
	return slices.ContainsFunc(p.all(), func(w *worker) bool {
		return w.id.namespace == name.Namespace && w.id.name == name.Name
	})
}

func (p *podWorkers) all() []*worker {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Values(p.workers))
}

// sync makes a pod's worker sync it at once.
func (p *podWorkers) sync(uid types.UID) {
	if w := p.find(uid); w != nil {
		w.desired.changed.Notify()
	}
}

// refresh updates the volumes of the pods that use an object.
func (p *podWorkers) refresh(kind volumes.Kind, namespace, name string) {
	for _, w := range p.all() {
		w.desired.refresh(kind, namespace, name)
	}
}

// Pod returns the newest version of a pod.
func (p *podWorkers) Pod(namespace, name string) (*v1.Pod, bool) {
	for _, pod := range p.Pods() {
		if pod.Namespace == namespace && pod.Name == name {
			return pod, true
		}
	}
	return nil, false
}

// Pods returns the newest version of every pod.
func (p *podWorkers) Pods() (pods []*v1.Pod) {
	for _, w := range p.all() {
		if pod, _ := w.desired.get(); pod != nil {
			pods = append(pods, pod)
		}
	}
	return pods
}

// admitted returns the admitted pods that have not ended, with the resources that are allocated to them.
func (p *podWorkers) admitted() (pods []*v1.Pod) {
	for _, w := range p.all() {
		if pod, _ := w.desired.get(); pod != nil && w.desired.isAdmitted() && !terminal(pod.Status.Phase) {
			pods = append(pods, w.resizer.allocation.Load().applyTo(pod))
		}
	}
	return pods
}

// contains reports whether refs, which are full names, has an image, written as in the specification of a container.
func contains(refs []string, image string) bool {
	full, err := images.NormalizeRef(image)
	return err == nil && slices.Contains(refs, full)
}
