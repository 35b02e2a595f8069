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
	minRetryDelay   = 500 * time.Millisecond // after an error of the runtime, the API or a volume
	maxRetryDelay   = 10 * time.Second
	maxSyncInterval = 30 * time.Second // periodic syncs repair changes that went unnoticed

	evictionGracePeriod = time.Second // how long an evicted pod has to stop
)

// workerDeps holds the components that all pod workers of a kubelet share.
type workerDeps struct {
	client          kubernetes.Interface
	runtime         *nodeRuntime
	disk            podDisk
	volumes         volumes.Volumes
	tokens          *tokenCache
	cgroupOps       *cgroupOps
	configGenerator *podConfigGenerator
	starter         *containerStarter
	stopper         *containerStopper
	probeMonitor    *probe.Monitor
	admission       *admission
	mirrors         *mirrorPods
	statusWriter    *statusWriter
	recorder        *recorder
	log             *slog.Logger
	hostIPs         []netip.Addr
	shuttingDown    *atomic.Bool // see Kubelet.SetShuttingDown
	pauseCount      atomic.Int32 // see Kubelet.PauseSync

	certificates  *certificates
	sandboxFailed atomic.Bool // see nodeStartCheck
}

// worker runs one pod until it is deleted and cleaned up. Only the fields desired and resizer.allocation are safe to
// use from other goroutines.
type worker struct {
	*workerDeps
	id         podIdentity
	desired    desiredPod
	podStarter podStarter
	mounts     podVolumes
	resizer    podResizer

	apiPod        *v1.Pod // as the API has it; nil if only the runtime has the pod
	pod           *v1.Pod // apiPod with the resources that are allocated to it
	status        v1.PodStatus
	hasStatus     bool
	retryDelay    time.Duration // current back-off after failed syncs
	startedAt     time.Time     // status.StartTime on the monotonic clock
	probedIDs     []string      // IDs of the containers that the monitor watches
	stopSpecSaved bool          // stopSpecFile exists; its content never changes
}

// failureCause says why the kubelet marks a pod as Failed: it was evicted, or exceeded activeDeadlineSeconds.
type failureCause struct {
	eventType, reason, message string
	disruption                 *v1.PodCondition // optional: DisruptionTarget
}

// podRunState tells reportStatus whether any container of the pod can still run.
type podRunState int

const (
	podActive  podRunState = iota // containers are running or may start
	podStopped                    // no container is running or will start
)

func newWorker(s *workerDeps, id podIdentity) *worker {
	return &worker{
		workerDeps: s,
		id:         id,
		desired:    desiredPod{changed: wake.New()},
		podStarter: podStarter{
			containerStarter: s.starter,
			waiting:          make(map[string]waitingState),
			restartBackOffs:  make(map[string]*restartBackOff),
		},
		mounts: podVolumes{Volumes: s.volumes, sources: s.configGenerator.sources, recorder: s.recorder},
		resizer: podResizer{
			cgroupPath:      s.runtime.podCgroup(id),
			allocationFile:  filepath.Join(s.volumes.PodDir(id.uid), "resources.json"),
			runtime:         s.runtime,
			cgroupOps:       s.cgroupOps,
			configGenerator: s.configGenerator,
			admission:       s.admission,
			recorder:        s.recorder,
		},
	}
}

// run syncs the pod until it is gone or ctx is done.
func (w *worker) run(ctx context.Context) {
	for ctx.Err() == nil {
		var next time.Duration
		var err error
		known, terminating := w.refreshPod()
		switch {
		case terminating:
			err = w.terminatePod(ctx)
			if err == nil {
				return
			}
		case known:
			next, err = w.syncUnlessPaused(ctx)
		}

		if err != nil && ctx.Err() == nil {
			w.log.Warn("syncing a pod failed; trying again", "pod", w.id, "error", err)
			w.retryDelay = min(max(2*w.retryDelay, minRetryDelay), maxRetryDelay)
			next = w.retryDelay
		} else {
			w.retryDelay = 0
		}

		select {
		case <-ctx.Done():
		case <-w.desired.changed:
		case <-time.After(shorterDelay(next, maxSyncInterval)):
		}
	}
}

// syncUnlessPaused runs one sync, unless Kubelet.PauseSync is in effect. A sync that is canceled, for example by the
// pod's deletion, is not an error; the worker is woken again instead.
func (w *worker) syncUnlessPaused(ctx context.Context) (next time.Duration, err error) {
	syncCtx, endSync := w.desired.beginSync(ctx)
	defer endSync()

	// Check for a pause after beginSync, not before. A PauseSync that comes right after the check can then cancel the
	// sync.
	if w.pauseCount.Load() == 0 {
		next, err = w.syncPod(syncCtx)
	}

	if syncCtx.Err() != nil {
		w.desired.changed.Notify()
		return next, nil
	}
	return next, err
}

// refreshPod loads the latest version of the pod into w.apiPod and w.pod, and reports whether the pod has to terminate.
// known is false until the worker has received the pod or its deletion; until then, it must not act.
func (w *worker) refreshPod() (known, terminating bool) {
	pod, gone := w.desired.get()
	if pod != nil {
		w.apiPod = pod
		w.pod = w.resizer.allocation.Load().applyTo(pod)
	}

	known = w.pod != nil || gone
	terminating = gone || (w.pod != nil && w.pod.DeletionTimestamp != nil)
	return known, terminating
}

// syncPod reconciles the pod with its spec and reports its status. It returns the maximum delay until the next sync; 0
// means maxSyncInterval.
func (w *worker) syncPod(ctx context.Context) (next time.Duration, err error) {
	observed, err := w.observePod(ctx)
	if err != nil {
		return 0, err
	}
	if admitted, err := w.admitPod(ctx, observed); !admitted {
		return 0, err
	}

	resizeDelay, err := w.resizer.updateAllocation(ctx, w.apiPod, observed)
	if err != nil {
		return 0, err
	}

	// From here on, work with the allocated resources, which differ from the spec while a resize is pending.
	w.pod = w.resizer.allocation.Load().applyTo(w.apiPod)
	w.updateProbes(observed)
	w.podStarter.clearStaleWaitingStates(observed)
	w.reportStatus(observed, podActive, nil)

	cause := w.reasonToFailPod()
	if cause != nil || isTerminal(w.status.Phase) {
		return 0, w.finishPod(ctx, observed, cause)
	}

	// Save the hooks and the grace period once, so that `minato down` can stop the pod without the API.
	if !w.stopSpecSaved {
		err := saveStopSpec(w.volumes.PodDir(w.id.uid), w.pod)
		w.stopSpecSaved = err == nil
		if !w.stopSpecSaved {
			w.log.Warn("cannot save the pod's hooks and grace period for `minato down`", "pod", w.id, "error", err)
		}
	}

	if err := w.configGenerator.mappedIDs.checkPod(w.pod); err != nil {
		w.recorder.Event(w.pod, v1.EventTypeWarning, events.FailedCreatePodSandBox, err.Error())
		return 0, err
	}
	if err := w.mounts.sync(ctx, w.pod, observed, w.desired.takeVolumesStale()); err != nil {
		return 0, err
	}

	w.podStarter.retryLoadedImages(w.pod, w.desired.takeLoadedImages())
	plan := planPod(w.pod, observed, w.probeMonitor.State)
	plan.updatePodLimits = !plan.killPod && w.resizer.needsLimitsUpdate(w.pod)
	// A resize has failed recently, so leave it out of the plan until its retry is due.
	if wait := time.Until(w.resizer.retryAt); wait > 0 {
		plan.resize = nil
		plan.updatePodLimits = false
		resizeDelay = shorterDelay(resizeDelay, wait)
	}

	next, err = w.executePlan(ctx, observed, plan)
	if resizeDelay > 0 {
		next = shorterDelay(next, resizeDelay)
	}

	// The runtime's state may have changed. Read and report it again, even if this sync was canceled meanwhile.
	if plan.hasChanges() || err != nil {
		after, observeErr := w.observePod(context.WithoutCancel(ctx))
		if observeErr != nil {
			return 0, errors.Join(err, observeErr)
		}
		if err := w.disk.pruneOldInstances(context.WithoutCancel(ctx), w.id, after); err != nil {
			w.log.Warn("removing old containers failed", "pod", w.id, "error", err)
		}
		w.updateProbes(after)
		w.reportStatus(after, podActive, nil)
	}
	return w.nextSyncDelay(next), err
}

// observePod reads the state of the pod's sandboxes and containers from the runtime.
func (w *worker) observePod(ctx context.Context) (*kubecontainer.PodStatus, error) {
	observed, err := w.runtime.readPodStatus(ctx, w.id)
	if err == nil {
		w.resizer.overlayActuatedResources(observed)
	}
	return observed, err
}

// nextSyncDelay shortens next, if necessary, so that the pod is synced when its volumes need a refresh or its deadline
// expires.
func (w *worker) nextSyncDelay(next time.Duration) time.Duration {
	if len(w.mounts.mounted) > 0 {
		next = shorterDelay(next, time.Until(w.mounts.nextRefreshAt))
	}
	if d := activeDeadline(w.pod); d > 0 {
		next = shorterDelay(next, d-w.activeDuration())
	}
	return next
}

// activeDuration returns how long the pod has been on the node. It uses the monotonic clock too, so that setting the
// system clock back does not extend the pod's deadline.
func (w *worker) activeDuration() time.Duration {
	if w.startedAt.IsZero() {
		w.startedAt = toMonotonic(w.status.StartTime.Time)
	}
	return max(time.Since(w.startedAt), time.Since(w.status.StartTime.Time))
}

// shorterDelay returns the shorter of two delays. If a is 0, meaning "no delay set", it returns b. b counts as at least
// 1 ms.
func shorterDelay(a, b time.Duration) time.Duration {
	b = max(b, time.Millisecond)
	if a == 0 || b < a {
		return b
	}
	return a
}

// activeDeadline returns activeDeadlineSeconds, or 0 if it is not set.
func activeDeadline(pod *v1.Pod) time.Duration {
	if pod.Spec.ActiveDeadlineSeconds == nil {
		return 0
	}
	return time.Duration(*pod.Spec.ActiveDeadlineSeconds) * time.Second
}

// reasonToFailPod returns why the node has to fail the pod: it was evicted, or its deadline has passed. It returns nil
// if the pod may keep running.
func (w *worker) reasonToFailPod() *failureCause {
	if evicted := w.desired.evictionCause(); evicted != nil {
		return evicted
	}
	if d := activeDeadline(w.pod); d > 0 && w.activeDuration() >= d {
		return &failureCause{
			eventType: v1.EventTypeNormal,
			reason:    "DeadlineExceeded",
			message:   "Pod was active on the node longer than the specified deadline",
		}
	}
	return nil
}

// finishPod stops the remaining containers of a pod that has succeeded, failed, outlived its deadline or been evicted.
// The stopped containers are kept, unless the pod was evicted, so that their logs can be read until the pod is deleted.
// Its volumes are removed, as upstream does.
func (w *worker) finishPod(ctx context.Context, observed *kubecontainer.PodStatus, cause *failureCause) error {
	if isTerminal(w.status.Phase) {
		cause = nil // do not turn a finished pod into a failed one
	}

	if isAnythingRunning(observed) {
		if cause != nil {
			w.recorder.Event(w.pod, cause.eventType, cause.reason, cause.message)
		}
		if err := w.killContainers(ctx, observed, cause); err != nil {
			return err
		}
		if err := w.runtime.stopSandboxes(ctx, observed); err != nil {
			return err
		}

		after, err := w.observePod(ctx)
		if err != nil {
			return err
		}
		observed = after
	}

	w.updateProbes(observed)
	w.reportStatus(observed, podStopped, cause)

	w.mounts.mounted = nil
	w.certificates.forgetPod(w.id.uid)
	if eviction.PodIsEvicted(w.status) {
		_, err := w.disk.reclaimSpace(ctx, w.id.uid)
		return err
	}
	return w.volumes.RemoveVolumes(w.id.uid)
}

// isAnythingRunning reports whether a container runs or a sandbox is up.
func isAnythingRunning(observed *kubecontainer.PodStatus) bool {
	return slices.ContainsFunc(observed.ContainerStatuses, mayBeRunning) ||
		slices.ContainsFunc(observed.SandboxStatuses, isSandboxReady)
}

func mayBeRunning(s *kubecontainer.Status) bool {
	return s.State == kubecontainer.ContainerStateRunning || s.State == kubecontainer.ContainerStateUnknown
}

// killContainers stops the pod's containers; an evicted pod gets only evictionGracePeriod.
//
// The runtime writes to the disk to stop a container, which fails on a full disk. So while an evicted pod is stopping,
// killContainers keeps deleting the pod's files, which would be removed anyway.
func (w *worker) killContainers(ctx context.Context, observed *kubecontainer.PodStatus, cause *failureCause) error {
	if cause == nil || cause.reason != eviction.Reason {
		return w.stopper.stopAll(ctx, w.pod, observed)
	}

	pod := w.pod.DeepCopy()
	grace := int64(evictionGracePeriod.Seconds())
	pod.DeletionGracePeriodSeconds = &grace
	stopped := make(chan error, 1)
	go func() { stopped <- w.stopper.stopAll(ctx, pod, observed) }()

	tick := time.NewTicker(2 * evictionGracePeriod)
	defer tick.Stop()

	for {
		select {
		case err := <-stopped:
			return err
		case <-tick.C:
			if err := w.disk.deleteWrittenFiles(pod, observed); err != nil {
				w.log.Warn("deleting the files of an evicted pod failed", "pod", w.id, "error", err)
			}
		}
	}
}

// updateProbes starts probing the pod's running containers, and stops probing all others.
func (w *worker) updateProbes(observed *kubecontainer.PodStatus) {
	var probed []string
	for _, s := range observed.ContainerStatuses {
		spec := kubecontainer.GetContainerSpec(w.pod, s.Name)
		if s.State != kubecontainer.ContainerStateRunning || spec == nil {
			continue
		}

		c := probe.Container{
			ID:        s.ID.ID,
			Pod:       w.pod,
			Spec:      spec,
			StartedAt: s.StartedAt,
			PodIP:     podIP(w.pod, observed.IPs, w.hostIPs[0].String()),
		}

		// Seed the probes with the container's status from the API, so that it stays ready when minato restarts.
		statuses := slices.Concat(w.pod.Status.ContainerStatuses, w.pod.Status.InitContainerStatuses)
		if before := findContainerStatus(statuses, s.Name); before != nil && before.ContainerID == s.ID.String() {
			c.WasStarted = isTrue(before.Started)
			c.WasReady = before.Ready
		}

		w.probeMonitor.Watch(c)
		probed = append(probed, c.ID)
	}

	for _, id := range w.probedIDs {
		if !slices.Contains(probed, id) {
			w.probeMonitor.Forget(id)
		}
	}
	w.probedIDs = probed
}

// reportStatus computes the pod's status and queues it for writing. A non-nil cause marks the pod as Failed.
func (w *worker) reportStatus(observed *kubecontainer.PodStatus, state podRunState, cause *failureCause) {
	old := w.status
	if !w.hasStatus {
		old = w.pod.Status
	}

	report := podStatusBuilder{
		pod:             w.pod,
		oldStatus:       old,
		observed:        observed,
		waiting:         w.podStarter.waiting,
		stopped:         state == podStopped,
		failure:         cause,
		probes:          w.probeMonitor.State,
		hostIPs:         w.hostIPs,
		shuttingDown:    w.shuttingDown.Load(),
		resize:          w.resizer.resizeState,
		cgroupResources: w.resizer.cgroupResources,
	}
	w.setStatus(report.computeStatus())
}

func (w *worker) setStatus(s v1.PodStatus) {
	w.status = s
	w.hasStatus = true
	w.statusWriter.setStatus(w.pod, w.mirrors.objectUID(w.pod), s)
}
