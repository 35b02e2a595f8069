//go:build linux

package kubelet

import (
	"cmp"
	"context"
	"path"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/klog/v2"
	stats "k8s.io/kubelet/pkg/apis/stats/v1alpha1"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"

	"minato/internal/cluster/kubelet/cgroup"
	"minato/internal/cluster/kubelet/server"
	"minato/internal/cluster/kubelet/usage"
)

// usageSampleInterval is the time between two samples of CPU and memory usage, as in metrics-server.
const usageSampleInterval = 15 * time.Second

// usageStats measures the CPU and memory usage of the node's pods.
type usageStats struct {
	pods       *podWorkers
	runtime    *nodeRuntime
	node       string
	nodeMemory int64 // in bytes
	stateDir   string
	startedAt  time.Time

	podSampler, containerSampler usage.Sampler
}

// run takes samples until ctx is done.
func (u *usageStats) run(ctx context.Context) {
	tick := time.NewTicker(usageSampleInterval)
	defer tick.Stop()
	for {
		pods, containers := u.listCgroups(u.pods.Pods())
		u.podSampler.SampleAll(time.Now(), pods)
		u.containerSampler.SampleAll(time.Now(), containers)

		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// listCgroups returns the cgroups of pods and of their running containers.
func (u *usageStats) listCgroups(pods []*v1.Pod) (podGroups, containerGroups []usage.Cgroup) {
	for _, pod := range pods {
		if pod.Status.StartTime == nil || isTerminal(pod.Status.Phase) {
			continue
		}

		podGroups = append(podGroups, usage.Cgroup{
			Path:      u.runtime.podCgroup(identityOfPod(pod)),
			CreatedAt: pod.Status.StartTime.Time,
		})
		for _, c := range server.RunningContainers(pod) {
			containerGroups = append(containerGroups,
				usage.Cgroup{Path: u.containerCgroup(pod, c), CreatedAt: c.State.Running.StartedAt.Time})
		}
	}
	return podGroups, containerGroups
}

func (u *usageStats) containerCgroup(pod *v1.Pod, c *v1.ContainerStatus) string {
	return path.Join(u.runtime.podCgroup(identityOfPod(pod)), trimRuntimePrefix(c.ContainerID))
}

// Summary returns the usage of the node and its pods from the last samples, and samples pods that have none yet. The
// usage of a node is the sum of its pods, because several nodes can share the machine.
func (u *usageStats) Summary() stats.Summary {
	pods := u.pods.Pods()
	slices.SortFunc(pods, func(a, b *v1.Pod) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})

	podGroups, containerGroups := u.listCgroups(pods)
	now := time.Now()
	u.podSampler.SampleMissing(now, podGroups)
	u.containerSampler.SampleMissing(now, containerGroups)

	summary := stats.Summary{Pods: []stats.PodStats{}}
	node := usage.Sample{SampledAt: now, Usage: cgroup.Usage{CPUTime: u.podSampler.TotalCPUTime()}}
	for _, pod := range pods {
		sample, ok := u.podSampler.LastSample(u.runtime.podCgroup(identityOfPod(pod)))
		if !ok {
			continue
		}

		summary.Pods = append(summary.Pods, u.podStats(pod, sample))
		node.NanoCores += sample.NanoCores
		node.Memory += sample.Memory
		node.WorkingSet += sample.WorkingSet
		node.RSS += sample.RSS
		node.PageFaults += sample.PageFaults
		node.MajorPageFaults += sample.MajorPageFaults
		// The node's sum is only as fresh as its oldest sample.
		if sample.SampledAt.Before(node.SampledAt) {
			node.SampledAt = sample.SampledAt
		}
	}

	disk := diskStats(u.stateDir)
	summary.Node = stats.NodeStats{
		NodeName:  u.node,
		StartTime: metav1.NewTime(u.startedAt),
		CPU:       cpuStats(node),
		Memory:    memoryStats(node, u.nodeMemory),
		Fs:        disk,
		Runtime:   &stats.RuntimeStats{ImageFs: disk, ContainerFs: disk},
	}
	return summary
}

func (u *usageStats) podStats(pod *v1.Pod, podSample usage.Sample) stats.PodStats {
	p := stats.PodStats{
		PodRef:     stats.PodReference{Name: pod.Name, Namespace: pod.Namespace, UID: string(pod.UID)},
		StartTime:  *pod.Status.StartTime,
		Containers: []stats.ContainerStats{},
		CPU:        cpuStats(podSample),
		Memory:     memoryStats(podSample, 0),
	}

	for _, c := range server.RunningContainers(pod) {
		sample, ok := u.containerSampler.LastSample(u.containerCgroup(pod, c))
		if !ok {
			continue
		}

		var limit int64
		if c.Resources != nil {
			limit = c.Resources.Limits.Memory().Value()
		}

		p.Containers = append(p.Containers, stats.ContainerStats{
			Name:      c.Name,
			StartTime: c.State.Running.StartedAt,
			CPU:       cpuStats(sample),
			Memory:    memoryStats(sample, limit),
		})
	}
	return p
}

func cpuStats(s usage.Sample) *stats.CPUStats {
	total := uint64(s.CPUTime.Nanoseconds())
	return &stats.CPUStats{Time: metav1.NewTime(s.SampledAt), UsageNanoCores: &s.NanoCores, UsageCoreNanoSeconds: &total}
}

// memoryStats converts a sample to the stats API's type. It sets the available memory only if there is a limit.
func memoryStats(s usage.Sample, limit int64) *stats.MemoryStats {
	m := &stats.MemoryStats{
		Time:            metav1.NewTime(s.SampledAt),
		UsageBytes:      &s.Memory,
		WorkingSetBytes: &s.WorkingSet,
		RSSBytes:        &s.RSS,
		PageFaults:      &s.PageFaults,
		MajorPageFaults: &s.MajorPageFaults,
	}
	if limit > 0 {
		available := uint64(limit) - min(uint64(limit), s.WorkingSet)
		m.AvailableBytes = &available
	}
	return m
}

// diskStats returns the usage of the file system that dir is on, or nil if it cannot be read.
func diskStats(dir string) *stats.FsStats {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return nil
	}

	block := uint64(fs.Bsize)
	available := fs.Bavail * block
	capacity := fs.Blocks * block
	used := (fs.Blocks - fs.Bfree) * block
	inodesUsed := fs.Files - fs.Ffree
	return &stats.FsStats{
		Time:           metav1.Now(),
		AvailableBytes: &available,
		CapacityBytes:  &capacity,
		UsedBytes:      &used,
		InodesFree:     &fs.Ffree,
		Inodes:         &fs.Files,
		InodesUsed:     &inodesUsed,
	}
}

// trimRuntimePrefix returns a container ID without its "containerd://" prefix.
func trimRuntimePrefix(id string) string {
	return kubecontainer.ParseContainerID(klog.Background(), id).ID
}
