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

// Waiting reasons of containers that are starting normally (pkg/kubelet).
const (
	reasonContainerCreating = "ContainerCreating"
	reasonPodInitializing   = "PodInitializing"
)

// containerKind says which list of the pod's spec a container is in. Sidecars are of kindInit.
type containerKind int

const (
	kindRegular containerKind = iota
	kindInit
	kindEphemeral
)

// podStatusBuilder holds everything that a pod's status is computed from.
type podStatusBuilder struct {
	pod          *v1.Pod
	oldStatus    v1.PodStatus // the last computed status, or the API's if there is none
	observed     *kubecontainer.PodStatus
	waiting      map[string]waitingState // by container name
	probes       probeStateFunc
	hostIPs      []netip.Addr
	stopped      bool          // no container runs or will run
	failure      *failureCause // set if the pod was evicted or exceeded its deadline
	shuttingDown bool          // the node is shutting down

	resize             resizeState
	cgroupResources    *v1.ResourceRequirements // resources of the pod's cgroup; nil if unknown
	allocatedResources *v1.ResourceRequirements // resources that the cgroup should have; set by computeStatus
}

// computeStatus computes the status of a pod for the API (generateAPIPodStatus of pkg/kubelet). It is a pure function,
// except for the transition times of conditions.
func (r podStatusBuilder) computeStatus() v1.PodStatus {
	r.allocatedResources = podResources(r.pod)
	s := v1.PodStatus{
		QOSClass:              qos.GetPodQOS(r.pod),
		ObservedGeneration:    r.pod.Generation,
		StartTime:             r.oldStatus.StartTime,
		NominatedNodeName:     r.oldStatus.NominatedNodeName,
		Resize:                r.oldStatus.Resize,
		ResourceClaimStatuses: r.oldStatus.ResourceClaimStatuses,
	}
	if s.StartTime == nil {
		now := metav1.Now()
		s.StartTime = &now
	}

	s.InitContainerStatuses = r.containerStatuses(r.pod.Spec.InitContainers, r.oldStatus.InitContainerStatuses, kindInit)
	s.ContainerStatuses = r.containerStatuses(r.pod.Spec.Containers, r.oldStatus.ContainerStatuses, kindRegular)
	var ephemeral []v1.Container
	for _, e := range r.pod.Spec.EphemeralContainers {
		ephemeral = append(ephemeral, v1.Container(e.EphemeralContainerCommon))
	}
	s.EphemeralContainerStatuses = r.containerStatuses(ephemeral, r.oldStatus.EphemeralContainerStatuses, kindEphemeral)
	r.setReadiness(&s)

	statuses := slices.Concat(s.InitContainerStatuses, s.ContainerStatuses)
	initialized := kubecontainer.HasAnyActiveRegularContainerStarted(&r.pod.Spec, r.observed)
	s.Phase = podPhase(r.pod, statuses, r.stopped, initialized)
	if isTerminal(r.oldStatus.Phase) {
		s.Phase = r.oldStatus.Phase // a terminal phase is final
	}

	// Report an eviction or an exceeded deadline. Otherwise, keep the old reason and message while the phase is unchanged.
	if r.failure != nil {
		s.Phase = v1.PodFailed
		s.Reason = r.failure.reason
		s.Message = r.failure.message
	} else if s.Phase == r.oldStatus.Phase {
		s.Reason, s.Message = r.oldStatus.Reason, r.oldStatus.Message
	}

	s.AllocatedResources = r.allocatedResources.Requests
	s.Resources = r.podResources()
	r.setConditions(&s)
	r.setAddresses(&s)
	return s
}

func isTerminal(phase v1.PodPhase) bool { return phase == v1.PodFailed || phase == v1.PodSucceeded }

// setConditions computes the conditions that the kubelet owns, and copies the pod's other conditions unchanged.
func (r podStatusBuilder) setConditions(s *v1.PodStatus) {
	for _, c := range r.pod.Status.Conditions {
		if !isKubeletCondition(c) {
			s.Conditions = append(s.Conditions, c)
		}
	}

	// An eviction adds the DisruptionTarget condition, and later statuses keep it.
	if r.failure != nil && r.failure.disruption != nil {
		s.Conditions = append(s.Conditions, *r.failure.disruption)
	} else if c := disruptionCondition(&r.oldStatus); c != nil {
		s.Conditions = append(s.Conditions, *c)
	}

	statuses := slices.Concat(s.InitContainerStatuses, s.ContainerStatuses)
	kubeletConditions := []v1.PodCondition{
		podstatus.GeneratePodReadyToStartContainersCondition(r.pod, &r.oldStatus, r.observed),
		podstatus.GeneratePodInitializedCondition(r.pod, &r.oldStatus, statuses, s.Phase),
		podstatus.GeneratePodReadyCondition(r.pod, &r.oldStatus, s.Conditions, statuses, s.Phase),
		podstatus.GenerateContainersReadyCondition(r.pod, &r.oldStatus, statuses, s.Phase),
		{
			Type:               v1.PodScheduled,
			Status:             v1.ConditionTrue,
			ObservedGeneration: podutil.CalculatePodConditionObservedGeneration(&r.oldStatus, r.pod.Generation, v1.PodScheduled),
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
		_, old := podutil.GetPodConditionFromList(r.oldStatus.Conditions, c.Type)
		// Keep the transition time while the status is unchanged. But replace a time in the future: controllers count
		// minReadySeconds from it, and would wait too long.
		if old != nil && old.Status == c.Status && old.LastTransitionTime.Unix() <= c.LastTransitionTime.Unix() {
			c.LastTransitionTime = old.LastTransitionTime
		}
		s.Conditions = append(s.Conditions, c)
	}
}

// isKubeletCondition reports whether the kubelet owns a condition. Other components also write DisruptionTarget, but
// with different reasons.
func isKubeletCondition(c v1.PodCondition) bool {
	evictedByKubelet := c.Type == v1.DisruptionTarget && c.Reason == v1.PodReasonTerminationByKubelet
	return kubetypes.PodConditionByKubelet(c.Type) || evictedByKubelet
}

// disruptionCondition returns the DisruptionTarget condition that the kubelet sets when it evicts a pod for disk
// pressure, or nil.
func disruptionCondition(s *v1.PodStatus) *v1.PodCondition {
	if _, c := podutil.GetPodCondition(s, v1.DisruptionTarget); c != nil && isKubeletCondition(*c) {
		return c
	}
	return nil
}

// setAddresses sets the IPs of the pod and of its node.
func (r podStatusBuilder) setAddresses(s *v1.PodStatus) {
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

// podIPs returns the IPs to report for the pod. A pod that has finished or is terminating keeps its last IPs.
func (r podStatusBuilder) podIPs() []string {
	if r.pod.Spec.HostNetwork {
		var ips []string
		for _, ip := range r.hostIPs {
			ips = append(ips, ip.String())
		}
		return ips
	}

	active := !r.stopped && r.pod.DeletionTimestamp == nil && !isTerminal(r.oldStatus.Phase)
	if len(r.observed.IPs) > 0 || active {
		return r.observed.IPs
	}

	var ips []string
	for _, ip := range r.oldStatus.PodIPs {
		ips = append(ips, ip.IP)
	}
	return ips
}

// setReadiness sets Started and Ready of each container from its probe results (UpdatePodStatus of
// pkg/kubelet/prober). An init container that is not a sidecar is ready once it has succeeded.
func (r podStatusBuilder) setReadiness(s *v1.PodStatus) {
	for i := range s.ContainerStatuses {
		r.applyProbeResults(&s.ContainerStatuses[i])
	}

	for i := range s.InitContainerStatuses {
		c := &s.InitContainerStatuses[i]
		r.applyProbeResults(c)

		spec := kubecontainer.GetContainerSpec(r.pod, c.Name)
		sidecar := spec != nil && podutil.IsRestartableInitContainer(spec)
		if !sidecar {
			c.Ready = c.State.Terminated != nil && c.State.Terminated.ExitCode == 0
		}
	}
}

// applyProbeResults sets Started and Ready. Both are false for a container that is not running or not probed yet.
func (r podStatusBuilder) applyProbeResults(c *v1.ContainerStatus) {
	var started, ready bool
	if c.State.Running != nil {
		state, _ := r.probes(trimRuntimePrefix(c.ContainerID))
		started, ready = state.Started, state.Ready
	}
	c.Started = &started
	c.Ready = ready
}

// containerStatuses returns the statuses of the containers of one kind, in the order in which the API shows them.
func (r podStatusBuilder) containerStatuses(
	specs []v1.Container, old []v1.ContainerStatus, kind containerKind,
) []v1.ContainerStatus {
	byName := make(map[string]*v1.ContainerStatus, len(specs))
	for i := range specs {
		status := r.containerStatus(&specs[i], findContainerStatus(old, specs[i].Name), kind)
		byName[specs[i].Name] = &status
	}

	if kind == kindInit {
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

// containerStatus computes the API status of a container. The runtime has one instance of the container for each
// restart, and the newest one determines the state.
func (r podStatusBuilder) containerStatus(
	spec *v1.Container, old *v1.ContainerStatus, kind containerKind,
) v1.ContainerStatus {
	var instances []*kubecontainer.Status
	for _, s := range r.observed.ContainerStatuses { // the newest first
		if s.Name == spec.Name {
			instances = append(instances, s)
		}
	}

	if len(instances) == 0 {
		return r.missingContainerStatus(spec, old, kind)
	}

	status := instanceStatus(instances[0])
	if old != nil && old.RestartCount > status.RestartCount { // the count must never decrease
		status.RestartCount = old.RestartCount
	}

	// Take LastTerminationState from the run before the latest restart. If the runtime no longer has it, use the old
	// status.
	switch {
	case len(instances) > 1:
		status.LastTerminationState = instanceStatus(instances[1]).State
	case old != nil && old.ContainerID != status.ContainerID && old.State.Terminated != nil:
		status.LastTerminationState = old.State
	case old != nil:
		status.LastTerminationState = old.LastTerminationState
	}

	status.AllocatedResources = spec.Resources.Requests
	status.Resources = actualResources(spec, instances[0])
	status.User = convertContainerUser(instances[0].User)
	status.VolumeMounts = volumeMountStatuses(spec)
	return r.withWaitingReason(spec, status, kind)
}

// missingContainerStatus returns the status of a container that the runtime does not have, because it has not been
// created yet or was removed.
func (r podStatusBuilder) missingContainerStatus(
	spec *v1.Container, old *v1.ContainerStatus, kind containerKind,
) v1.ContainerStatus {
	status := v1.ContainerStatus{
		Name:         spec.Name,
		Image:        spec.Image,
		VolumeMounts: volumeMountStatuses(spec),
		State:        v1.ContainerState{Waiting: &v1.ContainerStateWaiting{Reason: reasonContainerCreating}},
	}
	if len(r.pod.Spec.InitContainers) > 0 {
		status.State.Waiting.Reason = reasonPodInitializing
	}

	// Keep the restart count and the termination state from the previous status.
	if old != nil {
		if old.State.Terminated != nil {
			status = *old
		} else {
			status.RestartCount = old.RestartCount
			status.LastTerminationState = old.LastTerminationState
		}

		if old.State.Running != nil && status.LastTerminationState.Terminated == nil {
			// The running container has vanished. Record a termination, so that the pod does not fall back to Pending.
			status.LastTerminationState.Terminated = unknownTermination(
				"The container could not be located when the pod was deleted.  The container used to be Running")
			if r.pod.DeletionTimestamp == nil {
				status.RestartCount++
			}
		}
	}

	nonSidecarInit := kind == kindInit && !podutil.IsRestartableInitContainer(spec)
	switch {
	// A regular container exists, so this init container must have completed before it was removed.
	case nonSidecarInit && status.State.Waiting != nil && anyRegularContainerExists(r.pod, r.observed):
		status.State = v1.ContainerState{Terminated: &v1.ContainerStateTerminated{
			Reason:  "Completed",
			Message: "Unable to get init container status from container runtime and pod has been initialized, treat it as exited normally",
		}}
		return status
	// The pod has stopped, so report the container as terminated. It stays waiting only if an init container kept it from
	// ever starting.
	case r.stopped && status.State.Terminated == nil && !r.isBlockedByInit(spec.Name):
		status.State = v1.ContainerState{Terminated: unknownTermination(
			"The container could not be located when the pod was terminated")}
		return status
	}
	return r.withWaitingReason(spec, status, kind)
}

// isBlockedByInit reports whether a container could never start, because an earlier init container has not completed.
func (r podStatusBuilder) isBlockedByInit(name string) bool {
	if _, c := podutil.GetPodCondition(&r.oldStatus, v1.PodInitialized); c != nil && c.Status == v1.ConditionTrue {
		return false
	}

	for i := range r.pod.Spec.InitContainers {
		c := &r.pod.Spec.InitContainers[i]
		if c.Name == name {
			return false
		}
		s := r.observed.FindContainerStatusByName(c.Name)
		// An earlier init container blocks this one unless it has succeeded. An earlier sidecar only has to exist.
		if !hasSucceeded(s) && (s == nil || !podutil.IsRestartableInitContainer(c)) {
			return true
		}
	}
	return false
}

// unknownTermination returns the terminated state of a container whose exit was not observed. Exit code 137 marks it as
// failed.
func unknownTermination(message string) *v1.ContainerStateTerminated {
	return &v1.ContainerStateTerminated{
		Reason:   kubecontainer.ContainerReasonStatusUnknown,
		Message:  message,
		ExitCode: 137,
	}
}

// withWaitingReason adds the waiting reason to the status of a container that should run and cannot be started yet.
func (r podStatusBuilder) withWaitingReason(
	spec *v1.Container, status v1.ContainerStatus, kind containerKind,
) v1.ContainerStatus {
	state, ok := r.waiting[spec.Name]
	if !ok {
		return status
	}
	// The recorded reason is outdated if the container has completed, or will not be restarted.
	if kind == kindInit && hasSucceeded(r.observed.FindContainerStatusByName(spec.Name)) {
		return status
	}
	if !kubecontainer.ShouldContainerBeRestarted(klog.Logger{}, spec, r.pod, r.observed) {
		return status
	}

	if status.State.Terminated != nil {
		status.LastTerminationState = status.State
	}
	status.State = v1.ContainerState{Waiting: &v1.ContainerStateWaiting{Reason: state.reason, Message: state.message}}
	return status
}

// instanceStatus converts the runtime's status of one container run to the API type.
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

// convertContainerUser converts a container's user to the API type. containerd reports the user since 2.0.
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
