//go:build linux

package kubelet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync/atomic"
	"time"

	v1 "k8s.io/api/core/v1"
	apiequality "k8s.io/apimachinery/pkg/api/equality"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	"k8s.io/klog/v2"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	"k8s.io/kubernetes/pkg/kubelet/events"

	"minato/internal/cluster/kubelet/cgroup"
)

// resizeRetryInterval is how often a resize is retried if it has failed or does not fit on the node yet.
const resizeRetryInterval = 5 * time.Second

// resizeState describes an unfinished in-place resize.
type resizeState struct {
	pending   *pendingResize // set while the node cannot allocate the new resources
	lastError string         // why applying the allocated resources failed
	retryAt   time.Time      // after a failure, do not retry before this time
}

// pendingResize says why the node cannot grant a resize (Deferred or Infeasible), and which pod generation asked for
// it.
type pendingResize struct {
	reason, message string
	generation      int64
}

// podResizer resizes a running pod in place. It first allocates the resources that the spec asks for, and then applies
// them to the pod's cgroup and containers.
type podResizer struct {
	cgroupPath      string
	allocationFile  string // persists the allocation across restarts
	runtime         *nodeRuntime
	cgroupOps       *cgroupOps
	configGenerator *podConfigGenerator
	admission       *admission
	recorder        *recorder

	allocation      atomic.Pointer[allocation] // nil before it is known; other goroutines read it
	cgroupResources *v1.ResourceRequirements   // resources of the pod's cgroup; nil if unknown
	resizeState
}

// cgroupOps holds functions of package cgroup, so that tests can replace them.
type cgroupOps struct {
	setLimits func(path string, l cgroup.Limits) error
	getLimits func(path string) (cgroup.Limits, error)
	readUsage func(path string) (cgroup.Usage, error)
}

// updateAllocation allocates the resources that the spec of want asks for, if the node has them. Otherwise it records
// the resize as pending (handlePodResourcesResize of pkg/kubelet/allocation). It returns how long to wait before the
// next attempt; 0 means that none is needed.
func (r *podResizer) updateAllocation(
	ctx context.Context, want *v1.Pod, observed *kubecontainer.PodStatus,
) (time.Duration, error) {
	if r.allocation.Load() == nil { // the first sync of this pod in this process
		if err := r.loadAllocation(want, observed); err != nil {
			return 0, err
		}
		r.overlayActuatedResources(observed)
	}

	current := r.allocation.Load()
	// applyTo returns the same pointer if the spec equals the allocation, so no resize was requested.
	if current.applyTo(want) == want {
		r.pending = nil
		return 0, nil
	}

	reason, message, err := r.admission.checkResize(ctx, want)
	if err != nil {
		return 0, err
	}

	if reason == "" { // the resize fits; actuateResize applies it later
		if err := r.saveAllocation(newAllocation(want, current.Actuated)); err != nil {
			return 0, err
		}
		r.resizeState = resizeState{}
		r.recorder.Event(want, v1.EventTypeNormal, events.ResizeStarted,
			events.PodResizeStartedMsg(klog.Logger{}, want, want.Generation))
		return 0, nil
	}

	// The resize does not fit. Record an Event only once for each generation and reason.
	pending := &pendingResize{reason: reason, message: message, generation: want.Generation}
	newlyPending := r.pending == nil || r.pending.reason != pending.reason || r.pending.generation != pending.generation
	if newlyPending {
		// Save the old allocation. Otherwise, after a restart, minato would assume that the new resources were granted.
		if err := r.saveAllocation(current); err != nil {
			return 0, err
		}

		event := events.ResizeDeferred
		if reason == v1.PodReasonInfeasible {
			event = events.ResizeInfeasible
		}
		r.recorder.Event(want, v1.EventTypeWarning, event,
			events.PodResizePendingMsg(klog.Logger{}, want, reason, message, want.Generation))
	}

	r.pending = pending
	if reason == v1.PodReasonInfeasible {
		return 0, nil
	}
	return resizeRetryInterval, nil
}

// needsLimitsUpdate reports whether the limits of the pod's cgroup differ from the allocated resources, or are unknown.
func (r *podResizer) needsLimitsUpdate(pod *v1.Pod) bool {
	return r.cgroupResources == nil || !apiequality.Semantic.DeepEqual(r.cgroupResources, podResources(pod))
}

// setLimits sets the limits of the pod's cgroup to the allocated resources.
func (r *podResizer) setLimits(pod *v1.Pod) error {
	if err := r.cgroupOps.setLimits(r.cgroupPath, podLimits(pod)); err != nil {
		return err
	}
	r.cgroupResources = podResources(pod)
	return nil
}

// raiseLimits raises those limits of the pod's cgroup that are below the allocated resources. The pod's cgroup caps its
// containers, so it has to grow before they do.
func (r *podResizer) raiseLimits(pod *v1.Pod) error {
	current, err := r.cgroupOps.getLimits(r.cgroupPath)
	if err != nil {
		return err
	}
	if raised := current.Max(podLimits(pod)); raised != current {
		return r.cgroupOps.setLimits(r.cgroupPath, raised)
	}
	return nil
}

// actuateResize applies the allocated resources to the running pod and its containers (doPodResizeAction of
// pkg/kubelet/kuberuntime). A failure shows in the pod's status. It returns the delay until the next attempt, or 0 on
// success.
func (r *podResizer) actuateResize(ctx context.Context, pod *v1.Pod, resizes []resizeAction) time.Duration {
	// After a restart of minato, this runs once just to set the cgroup's limits. That is no resize, so record no Event.
	skipEvent := r.cgroupResources == nil && len(resizes) == 0 && r.lastError == ""

	// The pod's cgroup caps its containers. So raise its limits before the containers change, and lower them after.
	err := r.checkMemoryLimits(pod, resizes)
	if err == nil {
		err = r.raiseLimits(pod)
	}
	if err == nil {
		err = r.updateContainers(ctx, pod, resizes)
	}
	if err == nil {
		err = r.setLimits(pod)
	}

	if err == nil {
		if !skipEvent {
			r.recorder.Event(pod, v1.EventTypeNormal, events.ResizeCompleted,
				events.PodResizeCompletedMsg(klog.Logger{}, pod, pod.Generation))
		}
		r.lastError = ""
		r.retryAt = time.Time{}
		return 0
	}

	if r.lastError != err.Error() { // do not repeat the Event for the same error
		r.recorder.Event(pod, v1.EventTypeWarning, events.ResizeError,
			events.PodResizeErrorMsg(klog.Logger{}, pod, pod.Generation, err.Error()))
	}

	r.lastError = err.Error()
	r.retryAt = time.Now().Add(resizeRetryInterval)
	return resizeRetryInterval
}

// updateContainers applies the allocated resources to running containers and saves what was applied.
func (r *podResizer) updateContainers(ctx context.Context, pod *v1.Pod, resizes []resizeAction) error {
	for _, a := range resizes {
		resources := &cri.ContainerResources{Linux: r.configGenerator.linuxResources(pod, a.container)}
		if err := r.runtime.UpdateContainerResources(ctx, a.status.ID.ID, resources); err != nil {
			return err
		}

		// Other goroutines read the allocation, so record the container's new resources in a copy.
		next := *r.allocation.Load()
		next.Actuated = maps.Clone(next.Actuated)
		if next.Actuated == nil {
			next.Actuated = make(map[string]v1.ResourceRequirements)
		}

		actuated := containerResources(pod, a.container)
		next.Actuated[a.status.ID.ID] = *actuated.DeepCopy()
		if err := r.saveAllocation(&next); err != nil {
			return err
		}
	}
	return nil
}

// checkMemoryLimits returns an error for a memory limit below the current usage of the pod or a container: the kernel
// would kill a process at once.
func (r *podResizer) checkMemoryLimits(pod *v1.Pod, resizes []resizeAction) error {
	current, err := r.cgroupOps.getLimits(r.cgroupPath)
	if err != nil {
		return err
	}

	var errs []error
	// Only a limit that is new or lower than before needs a check. A limit of 0 means "unlimited".
	limit := podLimits(pod).Memory
	lowersPodLimit := limit > 0 && (current.Memory <= 0 || limit < current.Memory)
	if lowersPodLimit {
		errs = append(errs, r.checkUsageBelowLimit("pod", r.cgroupPath, limit))
	}

	for _, a := range resizes {
		wanted := containerResources(pod, a.container)
		limit := wanted.Limits.Memory()
		oldLimit := a.status.Resources.MemoryLimit
		if limit.IsZero() || (oldLimit != nil && limit.Cmp(*oldLimit) >= 0) {
			continue
		}

		subject := fmt.Sprintf("container %q", a.container.Name)
		errs = append(errs, r.checkUsageBelowLimit(subject, r.cgroupPath+"/"+a.status.ID.ID, limit.Value()))
	}

	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("cannot decrease memory limits: %w", err)
	}
	return nil
}

// checkUsageBelowLimit returns an error if a cgroup uses more memory than limit, or if its usage is unknown.
func (r *podResizer) checkUsageBelowLimit(subject, cgroup string, limit int64) error {
	usage, err := r.cgroupOps.readUsage(cgroup)
	switch {
	case err != nil:
		return fmt.Errorf("missing %s memory usage: %w", subject, err)
	case usage.Memory >= uint64(limit):
		return fmt.Errorf("attempting to set %s memory limit (%d) below current usage (%d)", subject, limit, usage.Memory)
	}
	return nil
}

// resizeConditions returns the conditions of a resize that is pending or in progress.
func (r podStatusBuilder) resizeConditions() (conditions []v1.PodCondition) {
	if p := r.resize.pending; p != nil {
		conditions = append(conditions, v1.PodCondition{
			Type:               v1.PodResizePending,
			Status:             v1.ConditionTrue,
			Reason:             p.reason,
			Message:            p.message,
			ObservedGeneration: p.generation,
		})
	}

	if r.isResizeInProgress() {
		progress := v1.PodCondition{
			Type:               v1.PodResizeInProgress,
			Status:             v1.ConditionTrue,
			ObservedGeneration: r.pod.Generation,
		}
		if r.resize.lastError != "" {
			progress.Reason = v1.PodReasonError
			progress.Message = r.resize.lastError
		}
		conditions = append(conditions, progress)
	}
	return conditions
}

// isResizeInProgress reports whether the pod or a running container does not have its allocated resources yet.
func (r podStatusBuilder) isResizeInProgress() bool {
	for _, c := range longRunningContainers(r.pod) {
		if s := r.observed.FindContainerStatusByName(c.Name); s != nil {
			if differs, _ := needsResize(r.pod, c, s); differs {
				return true
			}
		}
	}

	// The cgroup's resources are unknown. Assume a resize in progress if the last status said so, or an attempt has
	// failed.
	if r.cgroupResources == nil {
		_, before := podutil.GetPodConditionFromList(r.oldStatus.Conditions, v1.PodResizeInProgress)
		return before != nil || r.resize.lastError != ""
	}
	return !apiequality.Semantic.DeepEqual(r.cgroupResources, r.allocatedResources)
}

// podResources returns the resources of the pod's cgroup or, before there is one, the allocated resources.
func (r podStatusBuilder) podResources() *v1.ResourceRequirements {
	switch {
	case r.cgroupResources != nil:
		return r.cgroupResources
	case r.oldStatus.Resources != nil: // the cgroup's resources are unknown, so repeat the last status
		return r.oldStatus.Resources
	}
	return r.allocatedResources
}
