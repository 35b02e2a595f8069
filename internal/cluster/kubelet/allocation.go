//go:build linux

package kubelet

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	v1 "k8s.io/api/core/v1"
	apiequality "k8s.io/apimachinery/pkg/api/equality"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"

	"minato/internal/sys/atomicfile"
)

// allocation is the CPU and memory that the node has allocated to a pod. It differs from the pod's spec while an
// in-place resize is pending. It is never modified, only replaced.
//
// An allocation is saved in the pod's directory at the first resize. For a pod with pod-level resources it is saved
// from the start, because those cannot be read back from the running containers.
type allocation struct {
	Pod        *v1.ResourceRequirements           `json:"pod,omitempty"`
	Containers map[string]v1.ResourceRequirements `json:"containers"`
	// Actuated holds the resources of containers that were resized in place, keyed by container ID.
	Actuated map[string]v1.ResourceRequirements `json:"applied,omitempty"`
}

// longRunningContainers returns the regular containers and the sidecars of a pod.
func longRunningContainers(pod *v1.Pod) (containers []*v1.Container) {
	for c, kind := range podutil.ContainerIter(&pod.Spec, podutil.InitContainers|podutil.Containers) {
		if kind == podutil.Containers || podutil.IsRestartableInitContainer(c) {
			containers = append(containers, c)
		}
	}
	return containers
}

// newAllocation returns an allocation of the resources that the pod's spec asks for.
func newAllocation(pod *v1.Pod, actuated map[string]v1.ResourceRequirements) *allocation {
	a := &allocation{
		Pod:        pod.Spec.Resources.DeepCopy(),
		Containers: make(map[string]v1.ResourceRequirements),
		Actuated:   actuated,
	}
	for _, c := range longRunningContainers(pod) {
		a.Containers[c.Name] = *c.Resources.DeepCopy()
	}
	return a
}

// applyTo returns a copy of pod with the allocated resources in its spec. It returns pod itself if the spec already has
// these resources, or if a is nil.
func (a *allocation) applyTo(pod *v1.Pod) *v1.Pod {
	if a == nil {
		return pod
	}

	result := pod
	copyOnce := func() {
		if result == pod {
			result = pod.DeepCopy()
		}
	}

	if !apiequality.Semantic.DeepEqual(pod.Spec.Resources, a.Pod) {
		copyOnce()
		result.Spec.Resources = a.Pod.DeepCopy()
	}

	for _, c := range longRunningContainers(pod) {
		if allocated, ok := a.Containers[c.Name]; ok && !apiequality.Semantic.DeepEqual(c.Resources, allocated) {
			copyOnce()
			kubecontainer.GetContainerSpec(result, c.Name).Resources = *allocated.DeepCopy()
		}
	}
	return result
}

// loadAllocation reads the allocation that an earlier process saved, or infers it if there is none.
func (r *podResizer) loadAllocation(pod *v1.Pod, observed *kubecontainer.PodStatus) error {
	data, err := os.ReadFile(r.allocationFile)
	// An empty file counts as missing. Earlier versions did not fsync the file, so a crash could leave it empty.
	if errors.Is(err, fs.ErrNotExist) || (err == nil && len(data) == 0) {
		return r.inferAllocation(pod, observed)
	}

	a := new(allocation)
	if err == nil {
		err = json.Unmarshal(data, a)
	}
	if err != nil {
		return fmt.Errorf("read the pod's allocated resources: %w", err)
	}

	r.allocation.Store(a)
	return nil
}

// inferAllocation reconstructs the allocation of a pod that has no saved one. For a running container, it uses the
// resources that the container was created with, because the spec may have changed while minato was down.
func (r *podResizer) inferAllocation(pod *v1.Pod, observed *kubecontainer.PodStatus) error {
	a := newAllocation(pod, nil)
	for _, s := range observed.ActiveContainerStatuses {
		_, allocated := a.Containers[s.Name]
		if allocated && s.State == kubecontainer.ContainerStateRunning && s.Resources != nil {
			a.Containers[s.Name] = withCreatedResources(s.Resources, a.Containers[s.Name])
			a.Pod = nil // the pod started without pod-level resources, or its allocation would have been saved
		}
	}

	// Pod-level resources cannot be read back from the containers later, so save them now.
	if a.Pod != nil {
		return r.saveAllocation(a)
	}

	r.allocation.Store(a)
	r.cgroupResources = podResources(a.applyTo(pod)) // the pod was never resized, so its cgroup still matches
	return nil
}

// saveAllocation replaces the pod's allocation and saves it for later processes.
func (r *podResizer) saveAllocation(a *allocation) error {
	data, err := json.Marshal(a)
	if err != nil {
		return err
	}

	mkdirErr := os.MkdirAll(filepath.Dir(r.allocationFile), 0o750)
	writeErr := atomicfile.Write(r.allocationFile, data)
	if err := errors.Join(mkdirErr, writeErr); err != nil {
		return fmt.Errorf("save the pod's allocated resources: %w", err)
	}

	r.allocation.Store(a)
	return nil
}

// overlayActuatedResources corrects the resources in observed for containers that were resized in place. The runtime
// reports only the resources that a container was created with.
func (r *podResizer) overlayActuatedResources(observed *kubecontainer.PodStatus) {
	a := r.allocation.Load()
	if a == nil {
		return
	}
	for _, s := range observed.ContainerStatuses {
		if actuated, ok := a.Actuated[s.ID.ID]; ok {
			s.Resources = toContainerResources(actuated)
		}
	}
}
