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
	deps         *workerDeps
	onWorkerExit func()

	mu         sync.Mutex
	workers    map[types.UID]*worker
	goroutines sync.WaitGroup
}

// updatePod passes a version of a pod to its worker, starting the worker if necessary. A nil pod means that the API
// does not have it. A worker exits once its pod is deleted and cleaned up.
func (p *podWorkers) updatePod(ctx context.Context, id podIdentity, pod *v1.Pod) {
	p.mu.Lock()
	defer p.mu.Unlock()

	w := p.workers[id.uid]
	if w == nil {
		w = newWorker(p.deps, id)
		p.workers[id.uid] = w
		p.goroutines.Go(func() {
			w.run(ctx)
			p.mu.Lock()
			delete(p.workers, id.uid)
			p.mu.Unlock()
			p.onWorkerExit()
		})
	}
	w.desired.update(pod)
}

// markDeleted tells a pod's worker, if there is one, that the API no longer has the pod.
func (p *podWorkers) markDeleted(uid types.UID) {
	if w := p.findWorker(uid); w != nil {
		w.desired.update(nil)
	}
}

// removeOrphans looks for sandboxes, logs and volumes that an earlier process left behind for pods that are no longer
// in the API, and starts workers to remove them.
func (p *podWorkers) removeOrphans(ctx context.Context) {
	runtime := p.deps.runtime
	log := p.deps.log

	sandboxes, err := runtime.listNodeSandboxes(ctx)
	for err != nil && ctx.Err() == nil {
		log.Warn("looking for deleted pods failed; trying again", "error", err)
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}
		sandboxes, err = runtime.listNodeSandboxes(ctx)
	}

	// An interrupted cleanup may have left only a sandbox, a log directory or a volume directory, so look for all three.
	var candidates []podIdentity
	for _, s := range sandboxes {
		candidates = append(candidates, identityFromLabels(s.Labels))
	}
	for _, dirName := range readDirNames(runtime.logsDir, log) { // podDisk.removePod removes this directory last
		if id, ok := parseLogDirName(dirName); ok {
			candidates = append(candidates, id)
		}
	}
	for _, uid := range readDirNames(p.deps.volumes.Dir, log) {
		candidates = append(candidates, podIdentity{uid: types.UID(uid)})
	}

	// Every pod in the API has a worker by now. Passing a nil pod starts a worker that only cleans up.
	for _, id := range candidates {
		if p.findWorker(id.uid) == nil {
			log.Info("removing a pod that is no longer in the API", "pod", id, "uid", id.uid)
			p.updatePod(ctx, id, nil)
		}
	}
}

// readDirNames returns the names of the entries in dir, or nil if it does not exist. Other errors are logged.
func readDirNames(dir string, log *slog.Logger) (names []string) {
	entries, err := os.ReadDir(dir)
	if err != nil && !os.IsNotExist(err) {
		log.Warn("cannot look for files of deleted pods", "error", err)
	}
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return names
}

func (p *podWorkers) findWorker(uid types.UID) *worker {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.workers[uid]
}

// hasPodNamed reports whether any pod of this name has a worker.
func (p *podWorkers) hasPodNamed(name types.NamespacedName) bool {
	return slices.ContainsFunc(p.listWorkers(), func(w *worker) bool {
		return w.id.namespace == name.Namespace && w.id.name == name.Name
	})
}

func (p *podWorkers) listWorkers() []*worker {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Values(p.workers))
}

func (p *podWorkers) triggerSync(uid types.UID) {
	if w := p.findWorker(uid); w != nil {
		w.desired.changed.Notify()
	}
}

// notifyObjectChanged triggers a volume refresh in the pods that use a changed ConfigMap or Secret.
func (p *podWorkers) notifyObjectChanged(kind volumes.Kind, namespace, name string) {
	for _, w := range p.listWorkers() {
		w.desired.notifyObjectChanged(kind, namespace, name)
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
	for _, w := range p.listWorkers() {
		if pod, _ := w.desired.get(); pod != nil {
			pods = append(pods, pod)
		}
	}
	return pods
}

// admittedPods returns the admitted pods that have not finished, with the resources that are allocated to them.
func (p *podWorkers) admittedPods() (pods []*v1.Pod) {
	for _, w := range p.listWorkers() {
		pod, _ := w.desired.get()
		if pod != nil && w.desired.isAdmitted() && !isTerminal(pod.Status.Phase) {
			pods = append(pods, w.resizer.allocation.Load().applyTo(pod))
		}
	}
	return pods
}

// containsImage reports whether refs, a list of fully qualified references, contains image, which may be abbreviated as
// in a container spec.
func containsImage(refs []string, image string) bool {
	full, err := images.NormalizeRef(image)
	return err == nil && slices.Contains(refs, full)
}
