//go:build linux

package kubelet

import (
	"testing"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
)

func TestMoreMemoryEndsTheBackOffOfAContainer(t *testing.T) {
	c := &v1.Container{Name: "a", Image: "a"}
	ended := &kubecontainer.Status{ID: kubecontainer.ContainerID{ID: "1"}, Name: "a",
		State: kubecontainer.ContainerStateExited, FinishedAt: time.Now()}
	runtime := &kubecontainer.PodStatus{ContainerStatuses: []*kubecontainer.Status{ended}}
	s := podStarter{restartBackOffs: map[string]*restartBackOff{}}
	for _, memory := range []string{"30Mi", "90Mi"} {
		c.Resources.Limits = v1.ResourceList{v1.ResourceMemory: resource.MustParse(memory)}
		if err := s.checkRestartBackOff(&v1.Pod{}, c, runtime); err != nil {
			t.Fatalf("with %s: %v", memory, err)
		}
		if _, ok := s.restartBackOffs["a"].tryRestart(ended); ok {
			t.Fatalf("with %s, a second restart need not wait", memory)
		}
	}
}
