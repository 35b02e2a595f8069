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

// resizeRetry is the time between attempts of a resize that has failed, or that the node has no room for yet.
const resizeRetry = 5 * time.Second

// resizing says what a resize is waiting for.
type resizing struct {
	pending *pendingResize // the node has not allocated it
	failure string         // why the pod or a container does not have yet what is allocated
	retry   time.Time      // earliest time of the next attempt: the worker also syncs for the events about the failure
}

type pendingResize struct {
	reason, message string
	generation      int64
}

// podResizer changes the resources of a running pod: it allocates what the specification asks for, and then gives that
// to the pod's cgroup and to its containers.
type podResizer struct {
	cgroup    string // of the pod
	file      string // contains the allocation for later processes
	runtime   *nodeRuntime
	cgroups   *podCgroups
	configs   *podConfigs
	admission *admission
	recorder  *recorder

	allocation atomic.Pointer[allocation] // nil before it is known; other goroutines read it
	actuated   *v1.ResourceRequirements   // resources of the pod's cgroup; nil if unknown
	resizing
}

// podCgroups has the functions of package cgroup, which tests replace.
type podCgroups struct {
	set   func(path string, l cgroup.Limits) error
	get   func(path string) (cgroup.Limits, error)
	usage func(path string) (cgroup.Usage, error)
}

// allocate allocates the resources that the specification asks for if the node has them (handlePodResourcesResize of
// pkg/kubelet/allocation). It returns how long to wait before the next attempt; 0 means that none is needed.
func (r *podResizer) allocate(ctx context.Context, want *v1.Pod, runtime *kubecontainer.PodStatus) (time.Duration,
	error) {
	if r.allocation.Load() == nil {
		if err := r.load(want, runtime); err != nil {
			return 0, err
		}
		r.showActuated(runtime)
	}

	current := r.allocation.Load()
	if current.applyTo(want) == want {
		r.pending = nil
		return 0, nil
	}

	reason, message, err := r.admission.judgeResize(ctx, want)
	if err != nil {
		return 0, err
	}

	if reason == "" {
		if err := r.save(allocate(want, current.Actuated)); err != nil {
			return 0, err
		}
		r.resizing = resizing{}
		r.recorder.Event(want, v1.EventTypeNormal, events.ResizeStarted,
			events.PodResizeStartedMsg(klog.Logger{}, want, want.Generation))
		return 0, nil
	}

	now := &pendingResize{reason, message, want.Generation}
	if r.pending == nil || r.pending.reason != now.reason || r.pending.generation != now.generation {
		// else a later process would take the requested resources for allocated ones
		if err := r.save(current); err != nil {
			return 0, err
		}
		event := events.ResizeDeferred
		if reason == v1.PodReasonInfeasible {
			event = events.ResizeInfeasible
		}
		r.recorder.Event(want, v1.EventTypeWarning, event,
			events.PodResizePendingMsg(klog.Logger{}, want, reason, message, want.Generation))
	}

	r.pending = now
	if reason == v1.PodReasonInfeasible {
		return 0, nil
	}
	return resizeRetry, nil
}

// differs reports whether the limits of the pod's cgroup differ from the allocated resources, or are unknown.
func (r *podResizer) differs(pod *v1.Pod) bool {
	return r.actuated == nil || !apiequality.Semantic.DeepEqual(r.actuated, podResources(pod))
}

// setLimits sets the limits of the pod's cgroup to the allocated resources.
func (r *podResizer) setLimits(pod *v1.Pod) error {
	if err := r.cgroups.set(r.cgroup, podLimits(pod)); err != nil {
		return err
	}
	r.actuated = podResources(pod)
	return nil
}

// raiseLimits raises those limits of the pod's cgroup that are below the allocated resources. This has to happen before
// its containers get more.
func (r *podResizer) raiseLimits(pod *v1.Pod) error {
	has, err := r.cgroups.get(r.cgroup)
	if err != nil {
		return err
	}
	if raised := has.Max(podLimits(pod)); raised != has {
		return r.cgroups.set(r.cgroup, raised)
	}
	return nil
}

// actuate gives the running pod and its containers the allocated resources (doPodResizeAction of
// pkg/kubelet/kuberuntime). A failure shows in the pod's status, and resizeRetry later there is another attempt.
func (r *podResizer) actuate(ctx context.Context, pod *v1.Pod, all []resizeAction) time.Duration {
	// After a start, the limits of the pod's cgroup are unknown. Most likely they are right, so no Event is recorded.
	quiet := r.actuated == nil && len(all) == 0 && r.failure == ""
	err := r.checkMemory(pod, all)
	if err == nil {
		err = r.raiseLimits(pod)
	}
	if err == nil {
		err = r.updateContainers(ctx, pod, all)
	}
	if err == nil {
		err = r.setLimits(pod)
	}

	if err == nil {
		if !quiet {
			r.recorder.Event(pod, v1.EventTypeNormal, events.ResizeCompleted,
				events.PodResizeCompletedMsg(klog.Logger{}, pod, pod.Generation))
		}
		r.failure = ""
		r.retry = time.Time{}
		return 0
	}

	if r.failure != err.Error() {
		r.recorder.Event(pod, v1.EventTypeWarning, events.ResizeError,
			events.PodResizeErrorMsg(klog.Logger{}, pod, pod.Generation, err.Error()))
	}

	r.failure = err.Error()
	r.retry = time.Now().Add(resizeRetry)
	return resizeRetry
}

// updateContainers gives containers their allocated resources.
func (r *podResizer) updateContainers(ctx context.Context, pod *v1.Pod, all []resizeAction) error {
	for _, a := range all {
		resources := &cri.ContainerResources{Linux: r.configs.resources(pod, a.container)}
		if err := r.runtime.UpdateContainerResources(ctx, a.status.ID.ID, resources); err != nil {
			return err
		}

		next := *r.allocation.Load()
		next.Actuated = maps.Clone(next.Actuated)
		if next.Actuated == nil {
			next.Actuated = make(map[string]v1.ResourceRequirements)
		}

		actuated := containerResources(pod, a.container)
		next.Actuated[a.status.ID.ID] = *actuated.DeepCopy()
		if err := r.save(&next); err != nil {
			return err
		}
	}
	return nil
}

// checkMemory returns an error for a memory limit below the current usage of the pod or a container: the kernel would
// kill a process at once.
func (r *podResizer) checkMemory(pod *v1.Pod, all []resizeAction) error {
	has, err := r.cgroups.get(r.cgroup)
	if err != nil {
		return err
	}

	var errs []error
	if limit := podLimits(pod).Memory; limit > 0 && (has.Memory <= 0 || limit < has.Memory) {
		errs = append(errs, r.fits("pod", r.cgroup, limit))
	}

	for _, a := range all {
		wanted := containerResources(pod, a.container)
		limit := wanted.Limits.Memory()
		if old := a.status.Resources.MemoryLimit; limit.IsZero() || (old != nil && limit.Cmp(*old) >= 0) {
			continue
		}
		errs = append(errs,
			r.fits(fmt.Sprintf("container %q", a.container.Name), r.cgroup+"/"+a.status.ID.ID, limit.Value()))
	}

	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("cannot decrease memory limits: %w", err)
	}
	return nil
}

// fits returns an error if a cgroup uses more memory than limit, or if its usage is unknown.
func (r *podResizer) fits(what, cgroup string, limit int64) error {
	use, err := r.cgroups.usage(cgroup)
	switch {
	case err != nil:
		return fmt.Errorf("missing %s memory usage: %w", what, err)
	case use.Memory >= uint64(limit):
		return fmt.Errorf("attempting to set %s memory limit (%d) below current usage (%d)", what, limit, use.Memory)
	}
	return nil
}

// resizeConditions returns the conditions of a resize that is pending or in progress.
func (r report) resizeConditions() (all []v1.PodCondition) {
	if p := r.resizing.pending; p != nil {
		all = append(all, v1.PodCondition{
			Type:               v1.PodResizePending,
			Status:             v1.ConditionTrue,
			Reason:             p.reason,
			Message:            p.message,
			ObservedGeneration: p.generation,
		})
	}

	if r.resizes() {
		progress := v1.PodCondition{
			Type:               v1.PodResizeInProgress,
			Status:             v1.ConditionTrue,
			ObservedGeneration: r.pod.Generation,
		}
		if r.resizing.failure != "" {
			progress.Reason = v1.PodReasonError
			progress.Message = r.resizing.failure
		}
		all = append(all, progress)
	}
	return all
}

// resizes reports whether the pod or a running container does not have its allocated resources yet.
func (r report) resizes() bool {
	for _, c := range longRunning(r.pod) {
		if s := r.runtime.FindContainerStatusByName(c.Name); s != nil {
			if differs, _ := resized(r.pod, c, s); differs {
				return true
			}
		}
	}
	if r.actuated == nil { // unknown: keep what was reported before
		_, before := podutil.GetPodConditionFromList(r.old.Conditions, v1.PodResizeInProgress)
		return before != nil || r.resizing.failure != ""
	}
	return !apiequality.Semantic.DeepEqual(r.actuated, r.allocated)
}

// podResources returns the resources of the pod's cgroup or, before there is one, the allocated resources.
func (r report) podResources() *v1.ResourceRequirements {
	switch {
	case r.actuated != nil:
		return r.actuated
	case r.old.Resources != nil: // unknown: keep what was reported before
		return r.old.Resources
	}
	return r.allocated
}
