//go:build linux

package kubelet

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	"k8s.io/kubernetes/pkg/kubelet/events"
	"k8s.io/kubernetes/pkg/kubelet/eviction"

	"minato/internal/cluster/kubelet/probe"
	"minato/internal/cluster/kubelet/volumes"
	"minato/internal/sys/wake"
)

const (
	retryFirst = 500 * time.Millisecond // after an error of the runtime, the API or a volume
	retryLimit = 10 * time.Second
	syncPeriod = 30 * time.Second // the longest time between two syncs, which repair whatever went unnoticed

	evictionGrace = time.Second // how long an evicted pod has to stop
)

// podServices are the parts of a kubelet that the workers of its pods share.
type podServices struct {
	client    kubernetes.Interface
	runtime   *nodeRuntime
	disk      podDisk
	volumes   volumes.Volumes
	tokens    *tokens
	cgroups   *podCgroups
	configs   *podConfigs
	starter   *containerStarter
	stopper   *containerStopper
	monitor   *probe.Monitor
	admission *admission
	mirrors   *mirrorPods
	statuses  *statusWriter
	recorder  *recorder
	log       *slog.Logger
	hostIPs   []netip.Addr
	leaving   *atomic.Bool // see Kubelet.SetShuttingDown
	holds     atomic.Int32 // see Kubelet.PauseSync

	certificates  *certificates
	sandboxFailed atomic.Bool // see startCheck
}

// worker runs one pod, until nothing of it is left. Others only use desired and the resizer's allocation.
type worker struct {
	*podServices
	id      identity
	desired desiredPod
	starts  podStarter
	mounts  podVolumes
	resizer podResizer

	newest   *v1.Pod // as the API has it; nil if only the runtime has the pod
	pod      *v1.Pod // newest, with the resources that are allocated to it
	status   v1.PodStatus
	reported bool          // status is the last one that was reported
	retry    time.Duration // after the next error
	started  time.Time     // status.StartTime on the monotonic clock
	probed   []string      // IDs of the containers that the monitor watches
	saved    bool          // stopSpecFile is written; its fields never change
}

// verdict is the reason why a node ends a pod.
type verdict struct {
	event, reason, message string
	disruption             *v1.PodCondition // optional: DisruptionTarget
}

func newWorker(s *podServices, id identity) *worker {
	return &worker{
		podServices: s,
		id:          id,
		desired:     desiredPod{changed: wake.New()},
		starts:      podStarter{s.starter, make(map[string]waiting), make(map[string]*restartBackOff)},
		mounts:      podVolumes{Volumes: s.volumes, sources: s.configs.sources, recorder: s.recorder},
		resizer: podResizer{
			cgroup:    s.runtime.cgroup(id),
			file:      filepath.Join(s.volumes.PodDir(id.uid), "resources.json"),
			runtime:   s.runtime,
			cgroups:   s.cgroups,
			configs:   s.configs,
			admission: s.admission,
			recorder:  s.recorder,
		},
	}
}

// run syncs the pod until it is gone or ctx ends.
func (w *worker) run(ctx context.Context) {
	for ctx.Err() == nil {
		var next time.Duration
		var err error
		switch known, ending := w.latest(); {
		case ending:
			if err = w.terminate(ctx); err == nil {
				return
			}
		case known:
			untilDeleted, cancel := w.desired.untilDeleted(ctx)
			if w.holds.Load() == 0 { // read only now, so that a later Hold finds the sync
				next, err = w.sync(untilDeleted)
			}
			if untilDeleted.Err() != nil {
				err = nil
				w.desired.changed.Notify()
			}
			cancel()
		}

		if err != nil && ctx.Err() == nil {
			w.log.Warn("syncing a pod failed; trying again", "pod", w.id, "error", err)
			w.retry = min(max(2*w.retry, retryFirst), retryLimit)
			next = w.retry
		} else {
			w.retry = 0
		}

		select {
		case <-ctx.Done():
		case <-w.desired.changed:
		case <-time.After(earlier(next, syncPeriod)):
		}
	}
}

// latest takes up the newest specification and reports whether the pod has to end. Nothing may be done to a pod that is
// not known: the API has not answered yet.
func (w *worker) latest() (known, ending bool) {
	pod, gone := w.desired.get()
	if pod != nil {
		w.newest, w.pod = pod, w.resizer.allocation.Load().applyTo(pod)
	}
	return w.pod != nil || gone, gone || (w.pod != nil && w.pod.DeletionTimestamp != nil)
}

// sync brings the pod closer to its specification and reports its status. It returns how long to wait for the next sync
// at most; 0 means syncPeriod.
func (w *worker) sync(ctx context.Context) (next time.Duration, err error) {
	runtime, err := w.observe(ctx)
	if err != nil {
		return 0, err
	}
	if ok, err := w.admit(ctx, runtime); !ok {
		return 0, err
	}

	again, err := w.resizer.allocate(ctx, w.newest, runtime)
	if err != nil {
		return 0, err
	}

	w.pod = w.resizer.allocation.Load().applyTo(w.newest)
	w.watch(runtime)
	w.starts.forgetStarted(runtime)
	w.report(runtime, false, nil)
	if why := w.verdict(); why != nil || terminal(w.status.Phase) {
		return 0, w.end(ctx, runtime, why)
	}

	if !w.saved {
		err := saveStopSpec(w.volumes.PodDir(w.id.uid), w.pod)
		w.saved = err == nil
		if !w.saved {
			w.log.Warn("cannot save the pod's hooks and grace period for `minato down`", "pod", w.id, "error", err)
		}
	}

	if err := w.configs.ids.checkPod(w.pod); err != nil {
		w.recorder.Event(w.pod, v1.EventTypeWarning, events.FailedCreatePodSandBox, err.Error())
		return 0, err
	}
	if err := w.mounts.sync(ctx, w.pod, runtime, w.desired.takeStale()); err != nil {
		return 0, err
	}

	w.starts.retryLoaded(w.pod, w.desired.takeLoaded())
	todo := plan(w.pod, runtime, w.monitor.State)
	todo.limits = !todo.killPod && w.resizer.differs(w.pod)
	if wait := time.Until(w.resizer.retry); wait > 0 {
		todo.resize = nil
		todo.limits = false
		again = earlier(again, wait)
	}

	next, err = w.execute(ctx, runtime, todo)
	if again > 0 {
		next = earlier(next, again)
	}

	if todo.changes() || err != nil {
		after, observeErr := w.observe(context.WithoutCancel(ctx))
		if observeErr != nil {
			return 0, errors.Join(err, observeErr)
		}
		if err := w.disk.prune(context.WithoutCancel(ctx), w.id, after); err != nil {
			w.log.Warn("removing old containers failed", "pod", w.id, "error", err)
		}
		w.watch(after)
		w.report(after, false, nil)
	}
	return w.soonest(next), err
}

// observe reads the state of the pod's sandboxes and containers from the runtime.
func (w *worker) observe(ctx context.Context) (*kubecontainer.PodStatus, error) {
	runtime, err := w.runtime.observe(ctx, w.id)
	if err == nil {
		w.resizer.showActuated(runtime)
	}
	return runtime, err
}

// soonest returns the shorter of next and the time until the volumes or the deadline of the pod are due.
func (w *worker) soonest(next time.Duration) time.Duration {
	if len(w.mounts.mounted) > 0 {
		next = earlier(next, time.Until(w.mounts.renew))
	}
	if d := deadline(w.pod); d > 0 {
		next = earlier(next, d-w.active())
	}
	return next
}

// active returns how long the pod has been on the node. A start time in the future does not extend its deadline.
func (w *worker) active() time.Duration {
	if w.started.IsZero() {
		w.started = monotonic(w.status.StartTime.Time)
	}
	return max(time.Since(w.started), time.Since(w.status.StartTime.Time))
}

// earlier returns the shorter wait; for a, 0 means "no wait".
func earlier(a, b time.Duration) time.Duration {
	b = max(b, time.Millisecond)
	if a == 0 || b < a {
		return b
	}
	return a
}

// deadline returns activeDeadlineSeconds, or 0 if it is not set.
func deadline(pod *v1.Pod) time.Duration {
	if pod.Spec.ActiveDeadlineSeconds == nil {
		return 0
	}
	return time.Duration(*pod.Spec.ActiveDeadlineSeconds) * time.Second
}

// verdict returns why the pod has to end: it was evicted, or its deadline has passed. It returns nil if the pod may go
// on.
func (w *worker) verdict() *verdict {
	if evicted := w.desired.eviction(); evicted != nil {
		return evicted
	}
	if d := deadline(w.pod); d > 0 && w.active() >= d {
		return &verdict{
			event:   v1.EventTypeNormal,
			reason:  "DeadlineExceeded",
			message: "Pod was active on the node longer than the specified deadline",
		}
	}
	return nil
}

// end stops the remaining containers of a pod that has succeeded, failed, outlived its deadline or been evicted. The
// stopped containers are kept, unless the pod was evicted, so that their logs can be read until the pod is deleted.
// Its volumes are removed, as upstream does.
func (w *worker) end(ctx context.Context, runtime *kubecontainer.PodStatus, why *verdict) error {
	if terminal(w.status.Phase) {
		why = nil // it ended before
	}

	if live(runtime) {
		if why != nil {
			w.recorder.Event(w.pod, why.event, why.reason, why.message)
		}
		if err := w.kill(ctx, runtime, why); err != nil {
			return err
		}
		if err := w.runtime.stopSandboxes(ctx, runtime); err != nil {
			return err
		}

		after, err := w.observe(ctx)
		if err != nil {
			return err
		}
		runtime = after
	}

	w.watch(runtime)
	w.report(runtime, true, why)
	w.mounts.mounted = nil
	w.certificates.forget(w.id.uid)
	if eviction.PodIsEvicted(w.status) {
		_, err := w.disk.discard(ctx, w.id.uid)
		return err
	}
	return w.volumes.RemoveVolumes(w.id.uid)
}

// live reports whether a container runs or a sandbox is up.
func live(runtime *kubecontainer.PodStatus) bool {
	return slices.ContainsFunc(runtime.ContainerStatuses, mayRun) || slices.ContainsFunc(runtime.SandboxStatuses, isReady)
}

func mayRun(s *kubecontainer.Status) bool {
	return s.State == kubecontainer.ContainerStateRunning || s.State == kubecontainer.ContainerStateUnknown
}

// kill stops the pod's containers. The runtime writes to the disk to stop a container, which fails on a full disk. So
// the files of an evicted pod, which would be removed anyway, are deleted repeatedly until its containers have stopped.
func (w *worker) kill(ctx context.Context, runtime *kubecontainer.PodStatus, why *verdict) error {
	if why == nil || why.reason != eviction.Reason {
		return w.stopper.stopAll(ctx, w.pod, runtime)
	}

	pod := w.pod.DeepCopy()
	grace := int64(evictionGrace.Seconds())
	stopped := make(chan error, 1)
	pod.DeletionGracePeriodSeconds = &grace
	go func() { stopped <- w.stopper.stopAll(ctx, pod, runtime) }() // waited for below
	tick := time.NewTicker(2 * evictionGrace)
	defer tick.Stop()

	for {
		select {
		case err := <-stopped:
			return err
		case <-tick.C:
			if err := w.disk.deleteFiles(pod, runtime); err != nil {
				w.log.Warn("deleting the files of an evicted pod failed", "pod", w.id, "error", err)
			}
		}
	}
}

// watch probes the running containers, and no others.
func (w *worker) watch(runtime *kubecontainer.PodStatus) {
	var probed []string
	for _, s := range runtime.ContainerStatuses {
		spec := kubecontainer.GetContainerSpec(w.pod, s.Name)
		if s.State != kubecontainer.ContainerStateRunning || spec == nil {
			continue
		}

		c := probe.Container{
			ID:        s.ID.ID,
			Pod:       w.pod,
			Spec:      spec,
			StartedAt: s.StartedAt,
			PodIP:     podIP(w.pod, runtime.IPs, w.hostIPs[0].String()),
		}

		all := slices.Concat(w.pod.Status.ContainerStatuses, w.pod.Status.InitContainerStatuses)
		if before := find(all, s.Name); before != nil && before.ContainerID == s.ID.String() {
			c.WasStarted = isTrue(before.Started)
			c.WasReady = before.Ready
		}

		w.monitor.Watch(c)
		probed = append(probed, c.ID)
	}

	for _, id := range w.probed {
		if !slices.Contains(probed, id) {
			w.monitor.Forget(id)
		}
	}
	w.probed = probed
}

// report computes the status and has it written. stopped says that no container runs or will run; why is nil unless the
// node has ended the pod.
func (w *worker) report(runtime *kubecontainer.PodStatus, stopped bool, why *verdict) {
	old := w.status
	if !w.reported {
		old = w.pod.Status
	}

	w.setStatus(report{
		pod:      w.pod,
		old:      old,
		runtime:  runtime,
		waiting:  w.starts.waiting,
		stopped:  stopped,
		verdict:  why,
		probes:   w.monitor.State,
		hostIPs:  w.hostIPs,
		leaving:  w.leaving.Load(),
		resizing: w.resizer.resizing,
		actuated: w.resizer.actuated,
	}.status())
}

func (w *worker) setStatus(s v1.PodStatus) {
	w.status = s
	w.reported = true
	w.statuses.set(w.pod, w.mirrors.objectUID(w.pod), s)
}
