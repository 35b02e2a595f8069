//go:build linux

package kubelet

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	v1 "k8s.io/api/core/v1"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	crierrors "k8s.io/cri-api/pkg/errors"
	"k8s.io/cri-client/pkg/logs"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	"k8s.io/kubernetes/pkg/util/tail"

	"minato/internal/cluster/cni"
)

// Labels and annotations that let the kubelet find its sandboxes and containers again after a restart.
const (
	labelNode               = "minato.io/node"
	annotationHash          = "io.kubernetes.container.hash"
	annotationRestarts      = "io.kubernetes.container.restartCount"
	annotationMessagePath   = "io.kubernetes.container.terminationMessagePath"
	annotationResources     = "minato.io/resources" // the container's initial requests and limits, as JSON
	annotationMessagePolicy = "io.kubernetes.container.terminationMessagePolicy"
)

const runtimeName = "containerd"

// readPodStatus reads the sandboxes and containers of a pod from the runtime, newest first. They are ordered by attempt
// rather than by time, because the clock may have been set back, as on a board without a clock battery.
//
// Like upstream, it skips a sandbox or container that is removed after it was listed. An error would delay the sync.
func (r *nodeRuntime) readPodStatus(ctx context.Context, pod podIdentity) (*kubecontainer.PodStatus, error) {
	status := &kubecontainer.PodStatus{ID: pod.uid, Name: pod.name, Namespace: pod.namespace, TimeStamp: time.Now()}
	sandboxes, err := r.ListPodSandbox(ctx, &cri.PodSandboxFilter{LabelSelector: podSelector(pod.uid)})
	if err != nil {
		return nil, fmt.Errorf("list sandboxes: %w", err)
	}

	slices.SortFunc(sandboxes, func(a, b *cri.PodSandbox) int {
		return cmp.Compare(b.GetMetadata().GetAttempt(), a.GetMetadata().GetAttempt())
	})
	for _, sandbox := range sandboxes {
		response, err := r.PodSandboxStatus(ctx, sandbox.Id, false)
		if crierrors.IsNotFound(err) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("read the status of a sandbox: %w", err)
		}

		s := response.GetStatus()
		markHostNetwork(s)
		status.SandboxStatuses = append(status.SandboxStatuses, s)
		if len(status.SandboxStatuses) == 1 && isSandboxReady(s) { // only the newest sandbox has the pod's current IPs
			status.IPs = sandboxIPs(s)
		}
	}

	containers, err := r.listPodContainers(ctx, pod.uid)
	if err != nil {
		return nil, err
	}

	slices.SortFunc(containers, func(a, b *cri.Container) int {
		return cmp.Compare(b.GetMetadata().GetAttempt(), a.GetMetadata().GetAttempt())
	})
	for _, container := range containers {
		response, err := r.ContainerStatus(ctx, container.Id, false)
		if crierrors.IsNotFound(err) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("read the status of a container: %w", err)
		}

		s := convertContainerStatus(ctx, r, response.GetStatus())
		status.ContainerStatuses = append(status.ContainerStatuses, s)
		// A container counts as active if it belongs to the newest sandbox.
		if len(status.SandboxStatuses) > 0 && container.PodSandboxId == status.SandboxStatuses[0].Id {
			status.ActiveContainerStatuses = append(status.ActiveContainerStatuses, s)
		}
	}
	return status, nil
}

// isSandboxReady reports whether a sandbox is up.
func isSandboxReady(s *cri.PodSandboxStatus) bool {
	return s.State == cri.PodSandboxState_SANDBOX_READY
}

// markHostNetwork corrects the status of a hostNetwork sandbox on a virtual node. The runtime reports an ordinary pod
// network for it, but upstream's code expects the network mode NODE.
func markHostNetwork(s *cri.PodSandboxStatus) {
	if s.GetAnnotations()[cni.AnnotationHostNetwork] == "true" {
		s.GetLinux().GetNamespaces().GetOptions().Network = cri.NamespaceMode_NODE
	}
}

// sandboxIPs returns a pod's own addresses. A pod with hostNetwork has none.
func sandboxIPs(s *cri.PodSandboxStatus) []string {
	hostNetwork := s.GetLinux().GetNamespaces().GetOptions().GetNetwork() == cri.NamespaceMode_NODE
	if hostNetwork || s.GetNetwork().GetIp() == "" {
		return nil
	}

	ips := []string{s.Network.Ip}
	for _, ip := range s.Network.AdditionalIps {
		ips = append(ips, ip.Ip)
	}
	return ips
}

// convertContainerStatus converts a CRI container status to upstream's type. For an exited container it also reads the
// termination message.
func convertContainerStatus(ctx context.Context, runtime internalapi.RuntimeService,
	s *cri.ContainerStatus) *kubecontainer.Status {
	hash, _ := strconv.ParseUint(s.Annotations[annotationHash], 16, 64)
	restarts, _ := strconv.Atoi(s.Annotations[annotationRestarts])
	status := &kubecontainer.Status{
		ID:           kubecontainer.ContainerID{Type: runtimeName, ID: s.Id},
		Name:         s.GetMetadata().GetName(),
		Image:        s.GetImage().GetImage(),
		ImageID:      s.ImageRef,
		ImageRef:     s.ImageRef,
		Hash:         hash,
		RestartCount: restarts,
		State:        convertContainerState(s.State),
		CreatedAt:    time.Unix(0, s.CreatedAt),
	}

	status.Resources = parseResourcesAnnotation(s.Annotations[annotationResources])
	if u := s.GetUser().GetLinux(); u != nil {
		status.User = &kubecontainer.ContainerUser{Linux: &kubecontainer.LinuxContainerUser{
			UID:                u.Uid,
			GID:                u.Gid,
			SupplementalGroups: u.SupplementalGroups,
		}}
	}

	if s.State != cri.ContainerState_CONTAINER_CREATED {
		status.StartedAt = time.Unix(0, s.StartedAt)
	}
	if s.State != cri.ContainerState_CONTAINER_EXITED {
		return status
	}

	status.Reason = s.Reason
	status.ExitCode = int(s.ExitCode)
	status.FinishedAt = time.Unix(0, s.FinishedAt)
	status.Message = terminationMessage(ctx, runtime, s)
	// Put the runtime's own message, if there is one, before the container's termination message.
	if s.Message != "" && status.Message != "" {
		status.Message = s.Message + ": " + status.Message
	} else {
		status.Message += s.Message
	}
	return status
}

func convertContainerState(s cri.ContainerState) kubecontainer.State {
	switch s {
	case cri.ContainerState_CONTAINER_CREATED:
		return kubecontainer.ContainerStateCreated
	case cri.ContainerState_CONTAINER_RUNNING:
		return kubecontainer.ContainerStateRunning
	case cri.ContainerState_CONTAINER_EXITED:
		return kubecontainer.ContainerStateExited
	}
	return kubecontainer.ContainerStateUnknown
}

// terminationMessage returns the contents of the termination message file. If the file is empty, the container has
// failed and its terminationMessagePolicy allows it, it returns the end of the log.
func terminationMessage(ctx context.Context, runtime internalapi.RuntimeService, s *cri.ContainerStatus) string {
	fallback := s.Annotations[annotationMessagePolicy] == string(v1.TerminationMessageFallbackToLogsOnError) &&
		s.ExitCode != 0

	// The termination message file is a mount, so read it through its path on the host.
	messagePath := s.Annotations[annotationMessagePath]
	for _, mount := range s.Mounts {
		if messagePath == "" || mount.ContainerPath != messagePath {
			continue
		}

		message, _, err := tail.ReadAtMost(mount.HostPath, kubecontainer.MaxContainerTerminationMessageLength)
		if err != nil && !os.IsNotExist(err) {
			return fmt.Sprintf("Error on reading termination log %s: %v", mount.HostPath, err)
		}
		if len(message) > 0 {
			return string(message)
		}
	}

	if !fallback || s.LogPath == "" {
		return ""
	}

	var out strings.Builder
	lines := int64(kubecontainer.MaxContainerTerminationMessageLogLines)
	limit := int64(kubecontainer.MaxContainerTerminationMessageLogLength)
	options := &logs.LogOptions{TailLines: &lines, LimitBytes: &limit}
	if err := logs.ReadLogs(ctx, s.LogPath, s.Id, options, runtime, &out, &out); err != nil {
		return fmt.Sprintf("Error on reading termination message from logs: %v", err)
	}
	return out.String()
}
