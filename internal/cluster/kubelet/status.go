//go:build linux

package kubelet

import (
	"net/netip"
	"slices"
	"sort"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/klog/v2"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"
	"k8s.io/kubernetes/pkg/apis/core/v1/helper/qos"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	podstatus "k8s.io/kubernetes/pkg/kubelet/status"
	kubetypes "k8s.io/kubernetes/pkg/kubelet/types"
)

// The reasons of containers that wait without an error (pkg/kubelet).
const (
	reasonContainerCreating = "ContainerCreating"
	reasonPodInitializing   = "PodInitializing"
)

// statusReport holds everything that a pod's status is computed from.
type statusReport struct {
	pod          *v1.Pod
	old          v1.PodStatus // the last computed status, or the API's if there is none
	observed     *kubecontainer.PodStatus
	waiting      map[string]waitingState // by container name
	probes       probeStateFunc
	hostIPs      []netip.Addr
	stopped      bool          // no container runs or will run
	failure      *failureCause // why the node has ended the pod; nil if it has not
	shuttingDown bool          // the node is being stopped

	resize    resizeState
	actuated  *v1.ResourceRequirements // resources of the pod's cgroup; nil if unknown
	allocated *v1.ResourceRequirements // resources that it should have; set by status
}

// computeStatus computes the status of a pod for the API (generateAPIPodStatus of pkg/kubelet). It is a pure function, except
// for the transition times of conditions.
func (r statusReport) computeStatus() v1.PodStatus {
	r.allocated = podResources(r.pod)
	s := v1.PodStatus{
		QOSClass:              qos.GetPodQOS(r.pod),
		ObservedGeneration:    r.pod.Generation,
		StartTime:             r.old.StartTime,
		NominatedNodeName:     r.old.NominatedNodeName,
		Resize:                r.old.Resize,
		ResourceClaimStatuses: r.old.ResourceClaimStatuses,
	}
	if s.StartTime == nil {
		now := metav1.Now()
		s.StartTime = &now
	}

	s.InitContainerStatuses = r.containerStatuses(r.pod.Spec.InitContainers, r.old.InitContainerStatuses, true)
	s.ContainerStatuses = r.containerStatuses(r.pod.Spec.Containers, r.old.ContainerStatuses, false)
	var ephemeral []v1.Container
	for _, e := range r.pod.Spec.EphemeralContainers {
		ephemeral = append(ephemeral, v1.Container(e.EphemeralContainerCommon))
	}

	s.EphemeralContainerStatuses = r.containerStatuses(ephemeral, r.old.EphemeralContainerStatuses, false)
	r.setReadiness(&s)
	statuses := slices.Concat(s.InitContainerStatuses, s.ContainerStatuses)
	s.Phase = podPhase(r.pod, statuses, r.stopped, kubecontainer.HasAnyActiveRegularContainerStarted(&r.pod.Spec, r.observed))
	if isTerminal(r.old.Phase) {
		s.Phase = r.old.Phase // never left
	}

	if r.failure != nil {
		s.Phase = v1.PodFailed
		s.Reason = r.failure.reason
		s.Message = r.failure.message
	} else if s.Phase == r.old.Phase {
		s.Reason, s.Message = r.old.Reason, r.old.Message
	}

	s.AllocatedResources, s.Resources = r.allocated.Requests, r.podResources()
	r.setConditions(&s)
	r.setAddresses(&s)
	return s
}

func isTerminal(phase v1.PodPhase) bool { return phase == v1.PodFailed || phase == v1.PodSucceeded }

// setConditions sets the conditions of the kubelet and keeps those of others.
func (r statusReport) setConditions(s *v1.PodStatus) {
	for _, c := range r.pod.Status.Conditions {
		if !isKubeletCondition(c) {
			s.Conditions = append(s.Conditions, c)
		}
	}

	if r.failure != nil && r.failure.disruption != nil {
		s.Conditions = append(s.Conditions, *r.failure.disruption)
	} else if c := disruptionCondition(&r.old); c != nil {
		s.Conditions = append(s.Conditions, *c)
	}

	statuses := slices.Concat(s.InitContainerStatuses, s.ContainerStatuses)
	kubeletConditions := []v1.PodCondition{
		podstatus.GeneratePodReadyToStartContainersCondition(r.pod, &r.old, r.observed),
		podstatus.GeneratePodInitializedCondition(r.pod, &r.old, statuses, s.Phase),
		podstatus.GeneratePodReadyCondition(r.pod, &r.old, s.Conditions, statuses, s.Phase),
		podstatus.GenerateContainersReadyCondition(r.pod, &r.old, statuses, s.Phase),
		{
			Type:               v1.PodScheduled,
			Status:             v1.ConditionTrue,
			ObservedGeneration: podutil.CalculatePodConditionObservedGeneration(&r.old, r.pod.Generation, v1.PodScheduled),
		},
	}
	if !isTerminal(s.Phase) {
		kubeletConditions = append(kubeletConditions, r.resizeConditions()...)
	}

	for _, c := range kubeletConditions {
		if r.shuttingDown && c.Type == v1.PodReady {
			c.Status = v1.ConditionFalse
			c.Reason = "NodeShutdown"
			c.Message = "The node is being stopped"
		}
		c.LastTransitionTime = metav1.Now()
		_, old := podutil.GetPodConditionFromList(r.old.Conditions, c.Type)
		// A time in the future is not kept, because controllers count minReadySeconds from it.
		if old != nil && old.Status == c.Status && old.LastTransitionTime.Unix() <= c.LastTransitionTime.Unix() {
			c.LastTransitionTime = old.LastTransitionTime
		}
		s.Conditions = append(s.Conditions, c)
	}
}

// isKubeletCondition reports whether a condition was written by a kubelet. Others write DisruptionTarget too, with other
// reasons.
func isKubeletCondition(c v1.PodCondition) bool {
	return kubetypes.PodConditionByKubelet(c.Type) || (c.Type == v1.DisruptionTarget &&
		c.Reason == v1.PodReasonTerminationByKubelet)
}

// disruptionCondition returns the condition of a pod that was evicted because the disk was full, or nil.
func disruptionCondition(s *v1.PodStatus) *v1.PodCondition {
	if _, c := podutil.GetPodCondition(s, v1.DisruptionTarget); c != nil && isKubeletCondition(*c) {
		return c
	}
	return nil
}

// setAddresses sets the addresses of the pod and of its node. A pod that has ended keeps its last address.
func (r statusReport) setAddresses(s *v1.PodStatus) {
	for _, ip := range r.hostIPs {
		s.HostIPs = append(s.HostIPs, v1.HostIP{IP: ip.String()})
	}
	for _, ip := range r.podIPs() {
		s.PodIPs = append(s.PodIPs, v1.PodIP{IP: ip})
	}
	if len(s.HostIPs) > 0 {
		s.HostIP = s.HostIPs[0].IP
	}
	if len(s.PodIPs) > 0 {
		s.PodIP = s.PodIPs[0].IP
	}
}

func (r statusReport) podIPs() []string {
	switch {
	case r.pod.Spec.HostNetwork:
		var ips []string
		for _, ip := range r.hostIPs {
			ips = append(ips, ip.String())
		}
		return ips
	case len(r.observed.IPs) > 0 || (!r.stopped && r.pod.DeletionTimestamp == nil && !isTerminal(r.old.Phase)):
		return r.observed.IPs
	}

	var ips []string
	for _, ip := range r.old.PodIPs {
		ips = append(ips, ip.IP)
	}
	return ips
}

// setReadiness sets started and ready from the results of the probes (UpdatePodStatus of pkg/kubelet/prober).
func (r statusReport) setReadiness(s *v1.PodStatus) {
	update := func(c *v1.ContainerStatus, sidecar, init bool) {
		running := c.State.Running != nil
		started, ready := false, false
		if running {
			// A container that is not watched yet is the zero State.
			state, _ := r.probes(trimRuntimePrefix(c.ContainerID))
			started, ready = state.Started, state.Ready
		}
		c.Started = &started
		c.Ready = ready
		if init && !sidecar {
			c.Ready = c.State.Terminated != nil && c.State.Terminated.ExitCode == 0
		}
	}

	for i := range s.ContainerStatuses {
		update(&s.ContainerStatuses[i], false, false)
	}

	for i := range s.InitContainerStatuses {
		c := &s.InitContainerStatuses[i]
		spec := kubecontainer.GetContainerSpec(r.pod, c.Name)
		update(c, spec != nil && podutil.IsRestartableInitContainer(spec), true)
	}
}

// containerStatuses returns the statuses of the containers of one kind, in the order in which the API shows them.
func (r statusReport) containerStatuses(specs []v1.Container, old []v1.ContainerStatus, init bool) []v1.ContainerStatus {
	byName := make(map[string]*v1.ContainerStatus, len(specs))
	for i := range specs {
		status := r.containerStatus(&specs[i], findContainerStatus(old, specs[i].Name), init)
		byName[specs[i].Name] = &status
	}

	if init {
		return kubetypes.SortStatusesOfInitContainers(r.pod, byName)
	}

	var statuses []v1.ContainerStatus
	for _, status := range byName {
		statuses = append(statuses, *status)
	}

	sort.Sort(kubetypes.SortedContainerStatuses(statuses))
	return statuses
}

func findContainerStatus(statuses []v1.ContainerStatus, name string) *v1.ContainerStatus {
	for i := range statuses {
		if statuses[i].Name == name {
			return &statuses[i]
		}
	}
	return nil
}

// containerStatus returns the status of a container: that of its newest instance, or of waiting for the first one.
func (r statusReport) containerStatus(spec *v1.Container, old *v1.ContainerStatus, init bool) v1.ContainerStatus {
	var instances []*kubecontainer.Status
	for _, s := range r.observed.ContainerStatuses { // the newest first
		if s.Name == spec.Name {
			instances = append(instances, s)
		}
	}

	if len(instances) == 0 {
		return r.missingContainerStatus(spec, old, init)
	}

	status := instanceStatus(instances[0])
	if old != nil && old.RestartCount > status.RestartCount {
		status.RestartCount = old.RestartCount
	}

	switch {
	case len(instances) > 1:
		status.LastTerminationState = instanceStatus(instances[1]).State
	case old != nil && old.ContainerID != status.ContainerID && old.State.Terminated != nil:
		status.LastTerminationState = old.State
	case old != nil:
		status.LastTerminationState = old.LastTerminationState
	}

	status.AllocatedResources, status.Resources = spec.Resources.Requests, actualResources(spec, instances[0])
	status.User = convertContainerUser(instances[0].User)
	status.VolumeMounts = volumeMountStatuses(spec)
	return r.withWaitingReason(spec, status, init)
}

// missingContainerStatus returns the status of a container that the runtime does not have: not yet, or no longer.
func (r statusReport) missingContainerStatus(spec *v1.Container, old *v1.ContainerStatus, init bool) v1.ContainerStatus {
	status := v1.ContainerStatus{
		Name:         spec.Name,
		Image:        spec.Image,
		VolumeMounts: volumeMountStatuses(spec),
		State:        v1.ContainerState{Waiting: &v1.ContainerStateWaiting{Reason: reasonContainerCreating}},
	}
	if len(r.pod.Spec.InitContainers) > 0 {
		status.State.Waiting.Reason = reasonPodInitializing
	}

	if old != nil {
		if old.State.Terminated != nil {
			status = *old
		} else {
			status.RestartCount = old.RestartCount
			status.LastTerminationState = old.LastTerminationState
		}

		if old.State.Running != nil && status.LastTerminationState.Terminated == nil {
			// It did run, so the pod must not fall back to Pending.
			status.LastTerminationState.Terminated = unknownTermination(
				"The container could not be located when the pod was deleted.  The container used to be Running")
			if r.pod.DeletionTimestamp == nil {
				status.RestartCount++
			}
		}
	}

	switch {
	case init && !podutil.IsRestartableInitContainer(spec) && status.State.Waiting != nil && anyRegularContainerExists(r.pod, r.observed):
		status.State = v1.ContainerState{Terminated: &v1.ContainerStateTerminated{
			Reason:  "Completed",
			Message: "Unable to get init container status from container runtime and pod has been initialized, treat it as exited normally",
		}}
		return status
	case r.stopped && status.State.Terminated == nil && !r.isBlockedByInit(spec.Name):
		status.State = v1.ContainerState{Terminated: unknownTermination(
			"The container could not be located when the pod was terminated")}
		return status
	}
	return r.withWaitingReason(spec, status, init)
}

// isBlockedByInit reports whether it was never the turn of a container, because an init container before it is not done.
func (r statusReport) isBlockedByInit(name string) bool {
	if _, c := podutil.GetPodCondition(&r.old, v1.PodInitialized); c != nil && c.Status == v1.ConditionTrue {
		return false
	}

	for i := range r.pod.Spec.InitContainers {
		c := &r.pod.Spec.InitContainers[i]
		if c.Name == name {
			return false
		}
		s := r.observed.FindContainerStatusByName(c.Name)
		if !hasSucceeded(s) && (s == nil || !podutil.IsRestartableInitContainer(c)) {
			return true
		}
	}
	return false
}

// unknownTermination is the termination state of a container whose end was not seen. Exit code 137 marks it as failed.
func unknownTermination(message string) *v1.ContainerStateTerminated {
	return &v1.ContainerStateTerminated{
		Reason:   kubecontainer.ContainerReasonStatusUnknown,
		Message:  message,
		ExitCode: 137,
	}
}

// withWaitingReason adds the waiting reason to the status of a container that should run and cannot be started yet.
func (r statusReport) withWaitingReason(spec *v1.Container, status v1.ContainerStatus, init bool) v1.ContainerStatus {
	why, ok := r.waiting[spec.Name]
	if !ok || (init && hasSucceeded(r.observed.FindContainerStatusByName(spec.Name))) ||
		!kubecontainer.ShouldContainerBeRestarted(klog.Logger{}, spec, r.pod, r.observed) {
		return status
	}
	if status.State.Terminated != nil {
		status.LastTerminationState = status.State
	}
	status.State = v1.ContainerState{Waiting: &v1.ContainerStateWaiting{Reason: why.reason, Message: why.message}}
	return status
}

// instanceStatus returns the status of one instance of a container.
func instanceStatus(s *kubecontainer.Status) v1.ContainerStatus {
	status := v1.ContainerStatus{
		Name:         s.Name,
		RestartCount: int32(s.RestartCount),
		Image:        s.Image,
		ImageID:      s.ImageRef,
		ContainerID:  s.ID.String(),
	}

	switch s.State {
	case kubecontainer.ContainerStateRunning:
		status.State.Running = &v1.ContainerStateRunning{StartedAt: metav1.NewTime(s.StartedAt)}
	case kubecontainer.ContainerStateExited:
		status.State.Terminated = &v1.ContainerStateTerminated{
			ExitCode:    int32(s.ExitCode),
			Reason:      s.Reason,
			Message:     s.Message,
			ContainerID: s.ID.String(),
			StartedAt:   metav1.NewTime(s.StartedAt),
			FinishedAt:  metav1.NewTime(s.FinishedAt),
		}
	default:
		status.State.Waiting = &v1.ContainerStateWaiting{}
	}
	return status
}

// convertContainerUser returns the user that a container runs as. containerd reports it since 2.0.
func convertContainerUser(u *kubecontainer.ContainerUser) *v1.ContainerUser {
	if u == nil || u.Linux == nil {
		return nil
	}
	return &v1.ContainerUser{Linux: &v1.LinuxContainerUser{
		UID:                u.Linux.UID,
		GID:                u.Linux.GID,
		SupplementalGroups: u.Linux.SupplementalGroups,
	}}
}

func volumeMountStatuses(spec *v1.Container) []v1.VolumeMountStatus {
	var list []v1.VolumeMountStatus
	for _, m := range spec.VolumeMounts {
		s := v1.VolumeMountStatus{Name: m.Name, MountPath: m.MountPath, ReadOnly: m.ReadOnly}
		if m.ReadOnly {
			disabled := v1.RecursiveReadOnlyDisabled
			s.RecursiveReadOnly = &disabled
		}
		list = append(list, s)
	}
	return list
}
