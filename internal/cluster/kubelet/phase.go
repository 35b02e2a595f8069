//go:build linux

package kubelet

import (
	v1 "k8s.io/api/core/v1"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"
)

// phaseCounts counts a pod's containers by state, to determine the pod's phase.
type phaseCounts struct {
	unknown, running, waiting              int
	stopped, stoppedPermanently, succeeded int
	pendingInit, pendingSidecars           int
	failedInit                             bool // an init container failed and will not be restarted
}

// podPhase computes the phase of a pod from its container statuses (getPhase of pkg/kubelet). stopped means that no
// container runs or will run. initialized means that a regular container has started in the current sandbox.
func podPhase(pod *v1.Pod, statuses []v1.ContainerStatus, stopped, initialized bool) v1.PodPhase {
	var counts phaseCounts
	for i := range pod.Spec.InitContainers {
		c := &pod.Spec.InitContainers[i]
		if podutil.IsRestartableInitContainer(c) {
			counts.addSidecar(findContainerStatus(statuses, c.Name))
		} else {
			counts.addInitContainer(pod, c, findContainerStatus(statuses, c.Name))
		}
	}

	for i := range pod.Spec.Containers {
		c := &pod.Spec.Containers[i]
		counts.addRegularContainer(pod, c, findContainerStatus(statuses, c.Name))
	}

	initializing := counts.pendingInit > 0 || (counts.pendingSidecars > 0 && !initialized)
	switch {
	case counts.failedInit:
		return v1.PodFailed
	case stopped && counts.running == 0: // the pod was stopped for good, whatever its restart policy says
		return counts.terminalPhase()
	case initializing || counts.waiting > 0:
		return v1.PodPending
	case counts.running > 0 && counts.unknown == 0:
		return v1.PodRunning
	case counts.running == 0 && counts.stopped > 0 && counts.unknown == 0: // every container has exited
		if counts.stopped != counts.stoppedPermanently {
			return v1.PodRunning // at least one container will be restarted
		}
		return counts.terminalPhase()
	}
	return v1.PodPending
}

// terminalPhase returns Succeeded if all regular containers have run and succeeded, and Failed otherwise.
func (p *phaseCounts) terminalPhase() v1.PodPhase {
	nonePending := p.unknown == 0 && p.waiting == 0 && p.pendingInit == 0
	if nonePending && p.stopped > 0 && p.stopped == p.succeeded {
		return v1.PodSucceeded
	}
	return v1.PodFailed
}

// addInitContainer counts an init container that is not a sidecar. It is pending until it has succeeded.
func (p *phaseCounts) addInitContainer(pod *v1.Pod, c *v1.Container, s *v1.ContainerStatus) {
	termination := lastTermination(s)
	switch {
	case termination == nil: // not started yet, or still running
		p.pendingInit++
	case termination.ExitCode != 0 && !podutil.ContainerShouldRestart(*c, pod.Spec, termination.ExitCode):
		p.failedInit = true
	case s.State.Waiting != nil && termination.ExitCode == 0:
		p.pendingInit++ // it has succeeded before, but has to run again in a new sandbox
	case termination.ExitCode != 0:
		p.pendingInit++ // it has failed and will be restarted
	}
}

func (p *phaseCounts) addSidecar(s *v1.ContainerStatus) {
	switch {
	case s == nil:
		p.unknown++
	case s.State.Running != nil:
		p.running++
		if s.Started == nil || !*s.Started {
			p.pendingSidecars++
		}
	case s.State.Waiting != nil && s.LastTerminationState.Terminated == nil:
		p.waiting++
		p.pendingSidecars++
	}
}

// addRegularContainer counts a container by its state. A container that waits for a restart counts as stopped.
func (p *phaseCounts) addRegularContainer(pod *v1.Pod, c *v1.Container, s *v1.ContainerStatus) {
	termination := lastTermination(s)
	switch {
	case s == nil:
		p.unknown++
	case s.State.Running != nil:
		p.running++
	case termination == nil:
		p.waiting++
	default:
		p.stopped++
		if !podutil.ContainerShouldRestart(*c, pod.Spec, termination.ExitCode) {
			p.stoppedPermanently++
		}
		if s.State.Terminated != nil && termination.ExitCode == 0 {
			p.succeeded++
		}
	}
}

// lastTermination returns how a stopped container terminated, even if it is already waiting to restart. It returns nil
// for a container that is running or has never run.
func lastTermination(s *v1.ContainerStatus) *v1.ContainerStateTerminated {
	switch {
	case s == nil || s.State.Running != nil:
		return nil
	case s.State.Terminated != nil:
		return s.State.Terminated
	}
	return s.LastTerminationState.Terminated
}
