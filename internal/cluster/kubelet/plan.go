//go:build linux

package kubelet

import (
	"fmt"

	v1 "k8s.io/api/core/v1"
	"k8s.io/klog/v2"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	runtimeutil "k8s.io/kubernetes/pkg/kubelet/kuberuntime/util"

	"minato/internal/cluster/kubelet/probe"
)

// podActions are the steps that bring the containers of a pod in line with its specification.
type podActions struct {
	killPod         bool // all containers and the sandbox
	createSandbox   bool
	sandboxID       string // the newest, if any
	attempt         uint32 // of the sandbox to create
	kill            []killAction
	start           []startAction // in this order
	resize          []resizeAction
	updatePodLimits bool // the limits of the pod's cgroup have to change
}

// resizeAction changes the resources of a running container.
type resizeAction struct {
	container *v1.Container
	status    *kubecontainer.Status
}

type killAction struct {
	id        kubecontainer.ContainerID
	container *v1.Container
	message   string // for the event
	reason    killReason
}

type startAction struct {
	container *v1.Container
	init      bool // a failure stops the ones after it
	ephemeral bool // `kubectl debug`: it runs once, even if it fails
}

// killReason chooses the grace period.
type killReason string

const (
	killReasonStartupProbe  killReason = "StartupProbe"
	killReasonLivenessProbe killReason = "LivenessProbe"
	killReasonOther         killReason = ""
)

// probeStateFunc returns the results of the probes of a container.
type probeStateFunc func(containerID string) (probe.State, bool)

// planPod decides what to do for a pod that is not being deleted (computePodActions of pkg/kubelet/kuberuntime). It is a
// pure function: the worker handles back-off.
func planPod(pod *v1.Pod, status *kubecontainer.PodStatus, probes probeStateFunc) podActions {
	create, attempt, sandboxID, _ := runtimeutil.PodSandboxChanged(pod, status)
	a := podActions{createSandbox: create, killPod: create, sandboxID: sandboxID, attempt: attempt}
	if create {
		planSandbox(pod, status, &a)
		return a
	}

	planEphemeralContainers(pod, status, &a)
	if initialized := planInitContainers(pod, status, probes, &a); a.killPod || !initialized {
		return a
	}

	keepCount := 0
	for i := range pod.Spec.Containers {
		if planContainer(pod, &pod.Spec.Containers[i], status, probes, &a) {
			keepCount++
		}
	}

	if keepCount == 0 && !startsRegularContainer(a.start) {
		// all have ended: sidecars do not keep a pod alive
		a.killPod = true
		a.start = nil
	}
	return a
}

func startsRegularContainer(starts []startAction) bool {
	for _, s := range starts {
		if !s.init && !s.ephemeral {
			return true
		}
	}
	return false
}

// planSandbox plans a pod without a usable sandbox: everything starts from the beginning, unless the pod has already
// ended.
func planSandbox(pod *v1.Pod, status *kubecontainer.PodStatus, a *podActions) {
	if pod.Spec.RestartPolicy == v1.RestartPolicyNever && a.attempt != 0 && len(status.ContainerStatuses) != 0 {
		a.createSandbox = false
		return
	}

	var start []startAction
	for i := range pod.Spec.Containers {
		c := &pod.Spec.Containers[i]
		if restartsOnlyOnFailure(pod, c) && hasSucceeded(status.FindContainerStatusByName(c.Name)) {
			continue
		}
		start = append(start, startAction{container: c})
	}

	if len(start) == 0 && anyRegularContainerExists(pod, status) {
		a.createSandbox = false
		return
	}
	if len(pod.Spec.InitContainers) > 0 {
		a.start = []startAction{{container: &pod.Spec.InitContainers[0], init: true}}
		return
	}
	a.start = start
}

// restartsOnlyOnFailure reports whether a container that has succeeded is not started again.
func restartsOnlyOnFailure(pod *v1.Pod, c *v1.Container) bool {
	if c.RestartPolicy != nil {
		return *c.RestartPolicy == v1.ContainerRestartPolicyOnFailure
	}
	return pod.Spec.RestartPolicy == v1.RestartPolicyOnFailure
}

func hasSucceeded(s *kubecontainer.Status) bool {
	return s != nil && s.State == kubecontainer.ContainerStateExited && s.ExitCode == 0
}

// anyRegularContainerExists reports whether a regular container exists, which means that the init containers have completed once.
func anyRegularContainerExists(pod *v1.Pod, status *kubecontainer.PodStatus) bool {
	for i := range pod.Spec.Containers {
		if status.FindContainerStatusByName(pod.Spec.Containers[i].Name) != nil {
			return true
		}
	}
	return false
}

// planEphemeralContainers starts the ephemeral containers that have never run.
func planEphemeralContainers(pod *v1.Pod, status *kubecontainer.PodStatus, a *podActions) {
	for i := range pod.Spec.EphemeralContainers {
		c := (*v1.Container)(&pod.Spec.EphemeralContainers[i].EphemeralContainerCommon)
		if status.FindContainerStatusByName(c.Name) == nil {
			a.start = append(a.start, startAction{container: c, ephemeral: true})
		}
	}
}

// planContainer plans one regular container and reports whether it runs and may keep running.
func planContainer(pod *v1.Pod, c *v1.Container, status *kubecontainer.PodStatus, probes probeStateFunc,
	a *podActions) (keep bool) {
	s := status.FindContainerStatusByName(c.Name)
	if s == nil || s.State != kubecontainer.ContainerStateRunning {
		if !kubecontainer.ShouldContainerBeRestarted(klog.Logger{}, c, pod, status) {
			return false
		}
		if s != nil && s.State == kubecontainer.ContainerStateUnknown {
			a.kill = append(a.kill, killAction{s.ID, c,
				fmt.Sprintf("Container is in %q state, try killing it before restart", s.State), killReasonOther})
		}
		a.start = append(a.start, startAction{container: c})
		return false
	}

	message, reason, changed := reasonToKill(c, s, probes, "Container")
	if message == "" {
		differs, restart := needsResize(pod, c, s)
		if differs && !restart {
			a.resize = append(a.resize, resizeAction{c, s})
		}
		if !restart {
			return true
		}
		message = fmt.Sprintf("Container %s resize requires restart", c.Name)
		changed = true
	}

	if changed || policyAllowsRestart(pod, c) {
		message += ", will be restarted"
		a.start = append(a.start, startAction{container: c})
	}

	a.kill = append(a.kill, killAction{s.ID, c, message, reason})
	return false
}

// reasonToKill returns why a running container has to be stopped. The message is empty if it may keep running.
func reasonToKill(c *v1.Container, s *kubecontainer.Status, probes probeStateFunc, kind string) (message string, reason killReason,
	changed bool) {
	if s.Hash != kubecontainer.HashContainer(c) {
		return fmt.Sprintf("%s %s definition changed", kind, c.Name), killReasonOther, true
	}
	state, ok := probes(s.ID.ID)
	switch {
	case !ok || state.Alive:
		return "", killReasonOther, false
	case state.FailedProbe == "Startup":
		return fmt.Sprintf("%s %s failed startup probe", kind, c.Name), killReasonStartupProbe, false
	}
	return fmt.Sprintf("%s %s failed liveness probe", kind, c.Name), killReasonLivenessProbe, false
}

func policyAllowsRestart(pod *v1.Pod, c *v1.Container) bool {
	if c.RestartPolicy != nil {
		return *c.RestartPolicy != v1.ContainerRestartPolicyNever
	}
	return pod.Spec.RestartPolicy != v1.RestartPolicyNever
}

// planInitContainers plans init containers and reports whether the regular ones may start. It goes backwards, because the runtime
// may no longer have the earlier init containers: the last one that exists shows how far initialization has come.
func planInitContainers(pod *v1.Pod, status *kubecontainer.PodStatus, probes probeStateFunc, a *podActions) (initialized bool) {
	if len(pod.Spec.InitContainers) == 0 {
		return true
	}

	before := wasInitialized(pod, status)
	initialized = before
	nextKnown := before // the next one to start is known
	var start []int
	last := len(pod.Spec.InitContainers) - 1
	for i := last; i >= 0; i-- {
		c := &pod.Spec.InitContainers[i]
		sidecar := podutil.IsRestartableInitContainer(c)
		s := status.FindContainerStatusByName(c.Name)
		if s == nil {
			if nextKnown && sidecar {
				start = append(start, i)
			}
			continue
		}

		if nextKnown && !sidecar {
			continue
		}

		restart, done := planInitContainer(pod, c, s, status, probes, a)
		if a.killPod {
			return false
		}
		if restart {
			start = append(start, i)
		}

		if !nextKnown && done {
			if i == last {
				initialized = true
			} else {
				start = append(start, i+1)
			}
		}
		nextKnown = true
	}

	if !nextKnown {
		start = []int{0}
	}

	for i := len(start) - 1; i >= 0; i-- {
		a.start = append(a.start, startAction{container: &pod.Spec.InitContainers[start[i]], init: true})
	}
	return initialized
}

// planInitContainer reports whether an existing init container has to start again, and whether it is done, so that the
// next one may start.
func planInitContainer(pod *v1.Pod, c *v1.Container, s *kubecontainer.Status, status *kubecontainer.PodStatus,
	probes probeStateFunc, a *podActions) (restart, done bool) {
	sidecar := podutil.IsRestartableInitContainer(c)
	switch s.State {
	case kubecontainer.ContainerStateCreated:
		return true, false
	case kubecontainer.ContainerStateRunning:
		if !sidecar {
			return false, false
		}

		state, ok := probes(s.ID.ID)
		done = ok && state.Started // whatever its liveness
		message, reason, _ := reasonToKill(c, s, probes, "Init container")
		if differs, restart := needsResize(pod, c, s); message == "" && restart {
			message = fmt.Sprintf("Init container %s resize requires restart", c.Name)
		} else if message == "" && differs {
			a.resize = append(a.resize, resizeAction{c, s})
		}

		if message == "" || (!done && reason != killReasonStartupProbe) {
			return false, done
		}

		a.kill = append(a.kill, killAction{s.ID, c, message, reason})
		return true, done
	case kubecontainer.ContainerStateExited:
		if sidecar {
			return true, false
		}
		if s.ExitCode == 0 {
			return false, true
		}
		if !kubecontainer.ShouldContainerBeRestarted(klog.Logger{}, c, pod, status) {
			a.killPod = true
			a.start = nil
			return false, false
		}
		return true, false
	}

	// In state unknown it may be running. Restart rules for exit codes do not apply.
	if !sidecar && !policyAllowsRestart(pod, c) {
		a.killPod = true
		a.start = nil
		return false, false
	}

	a.kill = append(a.kill, killAction{s.ID, c,
		fmt.Sprintf("Init container is in %q state, try killing it before restart", s.State), killReasonOther})
	return true, false
}

// wasInitialized reports whether a regular container of the pod runs or was made.
func wasInitialized(pod *v1.Pod, status *kubecontainer.PodStatus) bool {
	for i := range pod.Spec.Containers {
		s := status.FindContainerStatusByName(pod.Spec.Containers[i].Name)
		if s != nil && (s.State == kubecontainer.ContainerStateRunning || s.State == kubecontainer.ContainerStateCreated) {
			return true
		}
	}
	return false
}

// hasChanges reports whether there is anything to do.
func (a podActions) hasChanges() bool {
	return a.killPod || a.createSandbox || a.updatePodLimits || len(a.kill)+len(a.start)+len(a.resize) > 0
}
