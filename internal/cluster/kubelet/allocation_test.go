//go:build linux

package kubelet

import (
	"os"
	"path/filepath"
	"testing"

	v1 "k8s.io/api/core/v1"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
)

func TestAnAllocationThatAPowerCutLeftEmptyCountsAsMissing(t *testing.T) {
	r := &podResizer{allocationFile: filepath.Join(t.TempDir(), "allocation")}
	if err := os.WriteFile(r.allocationFile, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	pod := &v1.Pod{Spec: v1.PodSpec{Containers: []v1.Container{{Name: "c"}}}}
	if err := r.loadAllocation(pod, &kubecontainer.PodStatus{}); err != nil {
		t.Fatal(err)
	}
	if _, ok := r.allocation.Load().Containers["c"]; !ok {
		t.Error("the container has no allocation")
	}
}
