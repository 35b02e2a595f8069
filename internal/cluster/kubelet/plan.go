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

// podActions are the steps that bring the containers of a pod in line with its spec.
type podActions struct {
	killPod         bool // stop all containers and the sandbox
	createSandbox   bool
	sandboxID       string // the newest sandbox, if any
	attempt         uint32 // attempt number of the sandbox to create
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
	message   string // text of the Killing Event
	reason    killReason
}

type startAction struct {
	container   *v1.Container
	isInit      bool // a failed init container blocks the containers after it
	isEphemeral bool // a `kubectl debug` container, which is never restarted
}

// killReason is why a container is killed. It selects the grace period.
type killReason string

const (
	killReasonStartupProbe  killReason = "StartupProbe"
	killReasonLivenessProbe killReason = "LivenessProbe"
	killReasonOther         killReason = ""
)

// probeStateFunc returns the probe results of a container, and whether the container is being probed.
type probeStateFunc func(containerID string) (probe.State, bool)

// planPod computes the actions for a pod that is not being deleted (computePodActions of pkg/kubelet/kuberuntime). It
// is a pure function; the worker handles back-off.
func planPod(pod *v1.Pod, status *kubecontainer.PodStatus, probes probeStateFunc) podActions {
	// A new sandbox is needed if the pod has no usable one. Whatever is left of the old one is killed first.
	create, attempt, sandboxID, _ := runtimeutil.PodSandboxChanged(pod, status)
	a := podActions{createSandbox: create, killPod: create, sandboxID: sandboxID, attempt: attempt}
	if create {
		planSandbox(pod, status, &a)
		return a
	}

	planEphemeralContainers(pod, status, &a)
	initialized := planInitContainers(pod, status, probes, &a)
	if a.killPod || !initialized {
		return a
	}

	var keepCount int
	for i := range pod.Spec.Containers {
		if planContainer(pod, &pod.Spec.Containers[i], status, probes, &a) {
			keepCount++
		}
	}

	if keepCount == 0 && !startsRegularContainer(a.start) {
		// All regular containers have finished, and sidecars do not keep a pod alive.
		a.killPod = true
		a.start = nil
	}
	return a
}

func startsRegularContainer(starts []startAction) bool {
	for _, s := range starts {
		if !s.isInit && !s.isEphemeral {
			return true
		}
	}
	return false
}

// planSandbox plans the actions for a pod without a usable sandbox. The pod starts from the beginning, unless it has
// already finished.
func planSandbox(pod *v1.Pod, status *kubecontainer.PodStatus, a *podActions) {
	// A pod with restartPolicy Never must not run again if an earlier sandbox (attempt > 0) already had containers.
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

	// Every container has already succeeded, so the pod has finished.
	if len(start) == 0 && anyRegularContainerExists(pod, status) {
		a.createSandbox = false
		return
	}
	// Start only the first init container. Later syncs start the remaining containers.
	if len(pod.Spec.InitContainers) > 0 {
		a.start = []startAction{{container: &pod.Spec.InitContainers[0], isInit: true}}
		return
	}
	a.start = start
}

// restartsOnlyOnFailure reports whether the container's effective restart policy is OnFailure.
func restartsOnlyOnFailure(pod *v1.Pod, c *v1.Container) bool {
	if c.RestartPolicy != nil {
		return *c.RestartPolicy == v1.ContainerRestartPolicyOnFailure
	}
	return pod.Spec.RestartPolicy == v1.RestartPolicyOnFailure
}

func hasSucceeded(s *kubecontainer.Status) bool {
	return s != nil && s.State == kubecontainer.ContainerStateExited && s.ExitCode == 0
}

// anyRegularContainerExists reports whether a regular container exists, which means that the init containers have
// completed once.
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
			a.start = append(a.start, startAction{container: c, isEphemeral: true})
		}
	}
}

// planContainer plans the actions for one regular container. It reports whether the container is running and should
// keep running.
func planContainer(pod *v1.Pod, c *v1.Container, status *kubecontainer.PodStatus, probes probeStateFunc,
	a *podActions) (keep bool) {
	s := status.FindContainerStatusByName(c.Name)
	// The container is not running: start it, unless it has exited and its restart policy forbids a restart.
	if s == nil || s.State != kubecontainer.ContainerStateRunning {
		if !kubecontainer.ShouldContainerBeRestarted(klog.Logger{}, c, pod, status) {
			return false
		}
		if s != nil && s.State == kubecontainer.ContainerStateUnknown {
			message := fmt.Sprintf("Container is in %q state, try killing it before restart", s.State)
			a.kill = append(a.kill, killAction{id: s.ID, container: c, message: message, reason: killReasonOther})
		}
		a.start = append(a.start, startAction{container: c})
		return false
	}

	message, reason, specChanged := reasonToKill(c, s, probes, "Container")
	// The container is healthy and unchanged. It keeps running, unless a resize requires a restart.
	if message == "" {
		differs, needsRestart := needsResize(pod, c, s)
		if differs && !needsRestart {
			a.resize = append(a.resize, resizeAction{c, s})
		}
		if !needsRestart {
			return true
		}
		message = fmt.Sprintf("Container %s resize requires restart", c.Name)
		specChanged = true
	}

	// Kill the container. Restart it after a spec change; after a failed probe, only if its restart policy allows.
	if specChanged || policyAllowsRestart(pod, c) {
		message += ", will be restarted"
		a.start = append(a.start, startAction{container: c})
	}

	a.kill = append(a.kill, killAction{id: s.ID, container: c, message: message, reason: reason})
	return false
}

// reasonToKill returns why a running container has to be killed: its spec has changed, or a probe has failed. The
// message starts with kind, such as "Init container". It is empty if the container may keep running.
func reasonToKill(
	c *v1.Container, s *kubecontainer.Status, probes probeStateFunc, kind string,
) (message string, reason killReason, specChanged bool) {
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

// planInitContainers plans the actions for init containers and reports whether the regular containers may start. It
// iterates backwards, because the runtime may no longer have the earlier init containers. The last one that exists
// shows how far initialization has progressed.
func planInitContainers(
	pod *v1.Pod, status *kubecontainer.PodStatus, probes probeStateFunc, a *podActions,
) (initialized bool) {
	if len(pod.Spec.InitContainers) == 0 {
		return true
	}

	initialized = wasInitialized(pod, status)
	progressKnown := initialized // whether we know how far initialization has progressed
	var startIndexes []int       // the init containers to start, last one first
	last := len(pod.Spec.InitContainers) - 1
	for i := last; i >= 0; i-- {
		c := &pod.Spec.InitContainers[i]
		sidecar := podutil.IsRestartableInitContainer(c)
		s := status.FindContainerStatusByName(c.Name)
		if s == nil {
			// This init container is missing. If a later one has already run, start it again only if it is a sidecar.
			if progressKnown && sidecar {
				startIndexes = append(startIndexes, i)
			}
			continue
		}

		// A later container has already run, so this init container has completed. Only sidecars need further checks.
		if progressKnown && !sidecar {
			continue
		}

		restart, done := planInitContainer(pod, c, s, status, probes, a)
		if a.killPod { // the container has failed and may not be restarted
			return false
		}
		if restart {
			startIndexes = append(startIndexes, i)
		}

		// Initialization has come as far as this container. If it is done, start the next one.
		if !progressKnown && done {
			if i == last {
				initialized = true
			} else {
				startIndexes = append(startIndexes, i+1)
			}
		}
		progressKnown = true
	}

	if !progressKnown { // no init container exists yet
		startIndexes = []int{0}
	}

	for i := len(startIndexes) - 1; i >= 0; i-- {
		a.start = append(a.start, startAction{container: &pod.Spec.InitContainers[startIndexes[i]], isInit: true})
	}
	return initialized
}

// planInitContainer plans the actions for an existing init container. It reports whether the container has to restart,
// and whether it is done, so that the next one may start. A sidecar is done once it has started. If the container has
// failed and may not be restarted, planInitContainer sets a.killPod.
func planInitContainer(pod *v1.Pod, c *v1.Container, s *kubecontainer.Status, status *kubecontainer.PodStatus,
	probes probeStateFunc, a *podActions) (restart, done bool) {
	sidecar := podutil.IsRestartableInitContainer(c)
	switch s.State {
	case kubecontainer.ContainerStateCreated: // created, but never started
		return true, false
	case kubecontainer.ContainerStateRunning:
		if !sidecar {
			return false, false // wait for it to exit
		}

		state, probed := probes(s.ID.ID)
		done = probed && state.Started // a started sidecar unblocks the next container even if its liveness probe fails

		message, reason, _ := reasonToKill(c, s, probes, "Init container")
		differs, needsRestart := needsResize(pod, c, s)
		if message == "" && needsRestart {
			message = fmt.Sprintf("Init container %s resize requires restart", c.Name)
		} else if message == "" && differs {
			a.resize = append(a.resize, resizeAction{container: c, status: s})
		}

		// Leave the sidecar running if there is no reason to kill it. While it is still starting, only a failed startup probe
		// counts as a reason.
		if message == "" || (!done && reason != killReasonStartupProbe) {
			return false, done
		}

		a.kill = append(a.kill, killAction{id: s.ID, container: c, message: message, reason: reason})
		return true, done
	case kubecontainer.ContainerStateExited:
		if sidecar {
			return true, false // a sidecar is always restarted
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

	// The container's state is unknown, so there is no exit code. The restart policy alone decides on a restart.
	if !sidecar && !policyAllowsRestart(pod, c) {
		a.killPod = true
		a.start = nil
		return false, false
	}

	message := fmt.Sprintf("Init container is in %q state, try killing it before restart", s.State)
	a.kill = append(a.kill, killAction{id: s.ID, container: c, message: message, reason: killReasonOther})
	return true, false
}

// wasInitialized reports whether a regular container of the pod is running or in state Created.
func wasInitialized(pod *v1.Pod, status *kubecontainer.PodStatus) bool {
	for i := range pod.Spec.Containers {
		s := status.FindContainerStatusByName(pod.Spec.Containers[i].Name)
		if s != nil && (s.State == kubecontainer.ContainerStateRunning || s.State == kubecontainer.ContainerStateCreated) {
			return true
		}
	}
	return false
}

func (a podActions) hasChanges() bool {
	return a.killPod || a.createSandbox || a.updatePodLimits || len(a.kill)+len(a.start)+len(a.resize) > 0
}
