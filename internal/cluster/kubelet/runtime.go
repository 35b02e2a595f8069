//go:build linux

package kubelet

import (
	"context"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	criclient "k8s.io/cri-client/pkg"
	kubelettypes "k8s.io/kubelet/pkg/types"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	utilexec "k8s.io/utils/exec"

	"minato/internal/cluster/kubelet/probe"
)

// podIdentity identifies a pod, even when the API no longer has it.
type podIdentity struct {
	namespace, name string
	uid             types.UID
}

func identityOfPod(pod *v1.Pod) podIdentity {
	return podIdentity{namespace: pod.Namespace, name: pod.Name, uid: pod.UID}
}

// identityFromLabels returns the pod that a sandbox or container belongs to, by its labels.
func identityFromLabels(labels map[string]string) podIdentity {
	return podIdentity{
		namespace: labels[kubelettypes.KubernetesPodNamespaceLabel],
		name:      labels[kubelettypes.KubernetesPodNameLabel],
		uid:       types.UID(labels[kubelettypes.KubernetesPodUIDLabel]),
	}
}

func (id podIdentity) String() string { return id.namespace + "/" + id.name }

// nodeRuntime is the container runtime as one node uses it. All nodes share the runtime, and labels say to which node
// and pod a sandbox or a container belongs.
type nodeRuntime struct {
	internalapi.RuntimeService
	node       string // name of the node
	logsDir    string // Config.PodLogsDir
	cgroupRoot string
}

// podLabels returns the labels that identify the sandbox and the containers of a pod.
func (r *nodeRuntime) podLabels(id podIdentity) map[string]string {
	return map[string]string{
		kubelettypes.KubernetesPodNameLabel:      id.name,
		kubelettypes.KubernetesPodNamespaceLabel: id.namespace,
		kubelettypes.KubernetesPodUIDLabel:       string(id.uid),
		labelNode:                                r.node,
	}
}

// podCgroup returns the path of a pod's cgroup, which is the parent of its containers' cgroups.
func (r *nodeRuntime) podCgroup(id podIdentity) string {
	return path.Join(r.cgroupRoot, "pod"+string(id.uid))
}

// logDir returns the directory of a pod's logs.
func (r *nodeRuntime) logDir(id podIdentity) string {
	return filepath.Join(r.logsDir, fmt.Sprintf("%s_%s_%s", id.namespace, id.name, id.uid))
}

// parseLogDirName returns the pod that a directory in PodLogsDir belongs to. It is the inverse of logDir.
func parseLogDirName(name string) (id podIdentity, ok bool) {
	parts := strings.Split(name, "_")
	if len(parts) != 3 {
		return podIdentity{}, false
	}
	return podIdentity{namespace: parts[0], name: parts[1], uid: types.UID(parts[2])}, true
}

func (r *nodeRuntime) listNodeSandboxes(ctx context.Context) ([]*cri.PodSandbox, error) {
	list, err := r.ListPodSandbox(ctx, &cri.PodSandboxFilter{LabelSelector: map[string]string{labelNode: r.node}})
	if err != nil {
		return nil, fmt.Errorf("list sandboxes: %w", err)
	}
	return list, nil
}

// listNodeContainers lists the containers of the node. A non-nil state filters the list.
func (r *nodeRuntime) listNodeContainers(
	ctx context.Context, state *cri.ContainerStateValue,
) ([]*cri.Container, error) {
	list, err := r.ListContainers(ctx, &cri.ContainerFilter{
		State:         state,
		LabelSelector: map[string]string{labelNode: r.node},
	})
	if err != nil {
		return nil, fmt.Errorf("list containers: %w", err)
	}
	return list, nil
}

func (r *nodeRuntime) listPodContainers(ctx context.Context, uid types.UID) ([]*cri.Container, error) {
	list, err := r.ListContainers(ctx, &cri.ContainerFilter{LabelSelector: podSelector(uid)})
	if err != nil {
		return nil, fmt.Errorf("list the pod's containers: %w", err)
	}
	return list, nil
}

func podSelector(uid types.UID) map[string]string {
	return map[string]string{kubelettypes.KubernetesPodUIDLabel: string(uid)}
}

// podFingerprints returns a string for each pod of the node, made of the IDs and states of its sandboxes and
// containers. Comparing it with an earlier one shows whether the pod has changed.
func (r *nodeRuntime) podFingerprints(ctx context.Context) (map[types.UID]string, error) {
	sandboxes, err := r.listNodeSandboxes(ctx)
	if err != nil {
		return nil, err
	}

	containers, err := r.listNodeContainers(ctx, nil)
	if err != nil {
		return nil, err
	}

	parts := make(map[types.UID][]string)
	add := func(labels map[string]string, part string) {
		uid := identityFromLabels(labels).uid
		parts[uid] = append(parts[uid], part)
	}

	for _, s := range sandboxes {
		add(s.Labels, s.Id+s.State.String())
	}
	for _, c := range containers {
		add(c.Labels, c.Id+c.State.String())
	}

	result := make(map[types.UID]string, len(parts))
	for uid, list := range parts {
		slices.Sort(list)
		result[uid] = strings.Join(list, " ")
	}
	return result, nil
}

// stopSandboxes stops the sandboxes of a pod, which removes its network.
func (r *nodeRuntime) stopSandboxes(ctx context.Context, status *kubecontainer.PodStatus) error {
	for _, s := range status.SandboxStatuses {
		if err := r.StopPodSandbox(ctx, s.Id); err != nil {
			return fmt.Errorf("stop the sandbox: %w", err)
		}
	}
	return nil
}

// execInContainer runs a command in a container and returns its combined output and exit code. A non-zero exit code is
// not an error.
func (r *nodeRuntime) execInContainer(
	ctx context.Context, id string, command []string, timeout time.Duration,
) (output []byte, code int, err error) {
	stdout, stderr, err := r.ExecSync(ctx, id, command, timeout)
	output = append(stdout, stderr...)

	var exit utilexec.CodeExitError
	switch {
	case errors.As(err, &exit):
		return output, exit.Code, nil
	case errors.Is(err, criclient.ErrCommandTimedOut):
		return output, 0, fmt.Errorf("%w: %w", probe.ErrCommandTimedOut, err)
	}
	return output, 0, err
}
