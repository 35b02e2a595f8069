//go:build linux

package kubelet

import (
	"encoding/json"
	"fmt"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	resourcehelper "k8s.io/component-helpers/resource"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	kubeletconfig "k8s.io/kubernetes/pkg/kubelet/apis/config"
	"k8s.io/kubernetes/pkg/kubelet/cm"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	"k8s.io/kubernetes/pkg/kubelet/qos"
	kubeletutil "k8s.io/kubernetes/pkg/kubelet/util"

	"minato/internal/cluster/kubelet/cgroup"
)

// podLimits returns the limits of the pod's own cgroup, which its containers share. Without these limits, all pods
// would have the same CPU weight, whatever they request.
func podLimits(pod *v1.Pod) cgroup.Limits {
	const enforceCPULimits, memoryQoS = true, false
	c := cm.ResourceConfigForPod(pod, enforceCPULimits, cm.QuotaPeriod, memoryQoS,
		kubeletconfig.NoneMemoryReservationPolicy)
	l := cgroup.Limits{CPUShares: cm.MinShares, CPUPeriod: cm.QuotaPeriod}
	if c.CPUShares != nil {
		l.CPUShares = *c.CPUShares
	}
	if c.CPUQuota != nil {
		l.CPUQuota = *c.CPUQuota
	}
	if c.Memory != nil {
		l.Memory = *c.Memory
	}
	return l
}

// podResources returns the pod's total requests and limits: its pod-level resources if set, and otherwise the sum over
// its containers. If any container lacks a limit, the sum has none either.
func podResources(pod *v1.Pod) *v1.ResourceRequirements {
	r := &v1.ResourceRequirements{
		Requests: resourcehelper.PodRequests(pod, resourcehelper.PodResourcesOptions{}),
		Limits:   resourcehelper.PodLimits(pod, resourcehelper.PodResourcesOptions{}),
	}

	l := podLimits(pod)
	if l.CPUQuota <= 0 {
		delete(r.Limits, v1.ResourceCPU)
	}
	if l.Memory <= 0 {
		delete(r.Limits, v1.ResourceMemory)
	}
	return r
}

// containerResources returns the resources of a container, with the pod's limits where it has none of its own.
func containerResources(pod *v1.Pod, c *v1.Container) v1.ResourceRequirements {
	r := c.Resources
	if pod.Spec.Resources != nil {
		r.Limits = kubeletutil.GetLimits(&kubeletutil.ResourceOpts{
			PodResources:       pod.Spec.Resources,
			ContainerResources: &c.Resources,
		})
	}
	return r
}

// linuxResources returns the cgroup settings of a container (generateLinuxContainerResources of
// pkg/kubelet/kuberuntime).
func (g *podConfigGenerator) linuxResources(pod *v1.Pod, c *v1.Container) *cri.LinuxContainerResources {
	wanted := containerResources(pod, c)
	request, ok := wanted.Requests[v1.ResourceCPU]
	if !ok {
		request = *wanted.Limits.Cpu()
	}

	r := &cri.LinuxContainerResources{
		CpuShares:          int64(cm.MilliCPUToShares(request.MilliValue())),
		CpuPeriod:          cm.QuotaPeriod,
		CpuQuota:           cm.MilliCPUToQuota(wanted.Limits.Cpu().MilliValue(), cm.QuotaPeriod),
		OomScoreAdj:        int64(qos.GetContainerOOMScoreAdjust(pod, c, g.nodeMemory)),
		MemoryLimitInBytes: wanted.Limits.Memory().Value(),
	}
	if cgroup.IsUnified() { // kill the whole container when one of its processes is OOM-killed
		r.Unified = map[string]string{"memory.oom.group": "1"}
	}
	return r
}

// annotateResources records the resources that a container is created with in one of its annotations.
func annotateResources(config *cri.ContainerConfig, r v1.ResourceRequirements) error {
	annotation, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("record resources: %w", err)
	}
	config.Annotations[annotationResources] = string(annotation)
	return nil
}

// parseResourcesAnnotation parses the annotation written by annotateResources. It returns nil if the annotation is
// invalid or missing, as on containers created by older builds.
func parseResourcesAnnotation(annotation string) *kubecontainer.ContainerResources {
	if annotation == "" {
		return nil
	}

	var r v1.ResourceRequirements
	if err := json.Unmarshal([]byte(annotation), &r); err != nil {
		return nil
	}
	return toContainerResources(r)
}

func toContainerResources(r v1.ResourceRequirements) *kubecontainer.ContainerResources {
	return &kubecontainer.ContainerResources{
		CPURequest:    lookupQuantity(r.Requests, v1.ResourceCPU),
		CPULimit:      lookupQuantity(r.Limits, v1.ResourceCPU),
		MemoryRequest: lookupQuantity(r.Requests, v1.ResourceMemory),
		MemoryLimit:   lookupQuantity(r.Limits, v1.ResourceMemory),
	}
}

// withCreatedResources returns r with the CPU and memory that a container was created with.
func withCreatedResources(
	created *kubecontainer.ContainerResources, r v1.ResourceRequirements,
) v1.ResourceRequirements {
	r = *r.DeepCopy()
	set := func(list *v1.ResourceList, name v1.ResourceName, q *resource.Quantity) {
		switch {
		case q == nil:
			delete(*list, name)
		case *list == nil:
			*list = v1.ResourceList{name: *q}
		default:
			(*list)[name] = *q
		}
	}

	set(&r.Requests, v1.ResourceCPU, created.CPURequest)
	set(&r.Requests, v1.ResourceMemory, created.MemoryRequest)
	set(&r.Limits, v1.ResourceCPU, created.CPULimit)
	set(&r.Limits, v1.ResourceMemory, created.MemoryLimit)
	return r
}

// actualResources returns the resources that a container runs with, for its status. As in upstream's kubelet, limits
// inherited from the pod only show if the container has limits of its own.
func actualResources(c *v1.Container, s *kubecontainer.Status) *v1.ResourceRequirements {
	if s.State != kubecontainer.ContainerStateRunning || s.Resources == nil {
		return c.Resources.DeepCopy()
	}
	r := withCreatedResources(s.Resources, c.Resources)
	if len(c.Resources.Limits) == 0 {
		r.Limits = nil
	}
	return &r
}

func lookupQuantity(list v1.ResourceList, name v1.ResourceName) *resource.Quantity {
	if q, ok := list[name]; ok {
		return &q
	}
	return nil
}

// needsResize reports whether a container's resources differ from those allocated to it, and whether it has to restart
// to get them.
func needsResize(pod *v1.Pod, c *v1.Container, s *kubecontainer.Status) (differs, restart bool) {
	if s.State != kubecontainer.ContainerStateRunning || s.Resources == nil {
		return false, false
	}

	wanted := containerResources(pod, c)
	compare := func(list v1.ResourceList, name v1.ResourceName, current *resource.Quantity) {
		want := lookupQuantity(list, name)
		bothUnset := want == nil && current == nil
		if bothUnset || (want != nil && current != nil && want.Cmp(*current) == 0) {
			return
		}

		differs = true
		for _, policy := range c.ResizePolicy {
			restart = restart || (policy.ResourceName == name && policy.RestartPolicy == v1.RestartContainer)
		}
	}

	compare(wanted.Requests, v1.ResourceCPU, s.Resources.CPURequest)
	compare(wanted.Limits, v1.ResourceCPU, s.Resources.CPULimit)
	compare(wanted.Requests, v1.ResourceMemory, s.Resources.MemoryRequest)
	compare(wanted.Limits, v1.ResourceMemory, s.Resources.MemoryLimit)
	return differs, restart
}
