//go:build linux

package kubelet

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	v1 "k8s.io/api/core/v1"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// outdatedLists is a runtime whose lists also have a newest sandbox and container that were removed right afterwards.
type outdatedLists struct{ internalapi.RuntimeService }

func (r outdatedLists) ListPodSandbox(ctx context.Context, filter *cri.PodSandboxFilter) ([]*cri.PodSandbox, error) {
	sandboxes, err := r.RuntimeService.ListPodSandbox(ctx, filter)
	return append(sandboxes, &cri.PodSandbox{Id: "removed", Metadata: &cri.PodSandboxMetadata{Attempt: 9}}), err
}

func (r outdatedLists) ListContainers(ctx context.Context, filter *cri.ContainerFilter) ([]*cri.Container, error) {
	containers, err := r.RuntimeService.ListContainers(ctx, filter)
	return append(containers, &cri.Container{Id: "removed", Metadata: &cri.ContainerMetadata{Attempt: 9}}), err
}

func TestASandboxOrContainerThatIsRemovedWhileThePodIsReadIsSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, simple(v1.RestartPolicyAlways), 1)
		b.start()
		defer b.stop()
		b.within(time.Second, "running", b.running)

		runtime := nodeRuntime{RuntimeService: outdatedLists{b.runtime}}
		status, err := runtime.readPodStatus(t.Context(), b.id)
		if err != nil {
			t.Fatal(err)
		}

		if len(status.SandboxStatuses) != 1 || len(status.IPs) != 1 {
			t.Errorf("the pod has the sandboxes %v and the IPs %v, want one of each", status.SandboxStatuses, status.IPs)
		}
		if len(status.ContainerStatuses) != 1 || len(status.ActiveContainerStatuses) != 1 {
			t.Errorf("the pod has %d containers, and %d are active; want one active container",
				len(status.ContainerStatuses), len(status.ActiveContainerStatuses))
		}
	})
}
