//go:build linux

package kubelet

import (
	"context"
	"fmt"
	"log/slog"

	"k8s.io/apimachinery/pkg/types"
	internalapi "k8s.io/cri-api/pkg/apis"

	"minato/internal/cluster/kubelet/cgroup"
)

// RemoveNodeSandboxes kills the pods of a node whose kubelet has stopped, and removes their containers, sandboxes and
// cgroups. The arguments must match the Config that the kubelet had.
func RemoveNodeSandboxes(ctx context.Context, service internalapi.RuntimeService, node, stateDir, cgroupRoot string,
	log *slog.Logger) error {
	runtime := &nodeRuntime{RuntimeService: service, node: node, cgroupRoot: cgroupRoot}
	sandboxes, err := runtime.listNodeSandboxes(ctx)
	if err != nil {
		return err
	}

	for _, s := range sandboxes {
		err := runtime.StopPodSandbox(ctx, s.Id)
		if err == nil {
			err = runtime.RemovePodSandbox(ctx, s.Id)
		}
		if err != nil {
			return fmt.Errorf("remove the sandbox of pod %s: %w", identityFromLabels(s.Labels), err)
		}
	}

	for _, uid := range readDirNames(podsDir(stateDir), log) { // a pod has a cgroup even if its sandbox has failed
		if err := cgroup.Remove(runtime.podCgroup(podIdentity{uid: types.UID(uid)})); err != nil {
			return err
		}
	}
	return nil
}
