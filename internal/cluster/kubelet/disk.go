//go:build linux

package kubelet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	resourcehelper "k8s.io/component-helpers/resource"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	stats "k8s.io/kubelet/pkg/apis/stats/v1alpha1"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	mount "k8s.io/mount-utils"

	"minato/internal/cluster/kubelet/cgroup"
	"minato/internal/cluster/kubelet/volumes"
)

// podDisk measures and frees the disk space of pods: their sandboxes, writable layers, volumes and logs.
type podDisk struct {
	runtime *nodeRuntime
	volumes volumes.Volumes
}

// deleteWrittenFiles deletes the files in a pod's emptyDir volumes and in the writable layers of its containers.
func (d podDisk) deleteWrittenFiles(pod *v1.Pod, observed *kubecontainer.PodStatus) error {
	var dirs []string
	for i := range pod.Spec.Volumes {
		if pod.Spec.Volumes[i].EmptyDir != nil {
			dirs = append(dirs, d.volumes.Path(pod, &pod.Spec.Volumes[i]))
		}
	}

	mountPoints, err := mount.NewWithoutSystemd("").List()
	if err != nil {
		return fmt.Errorf("list mounts: %w", err)
	}

	// The writable layer of a container is the upper directory of its overlay mount.
	for _, c := range observed.ContainerStatuses {
		for _, m := range mountPoints {
			if !strings.HasSuffix(m.Path, "/"+c.ID.ID+"/rootfs") {
				continue
			}
			for _, option := range m.Opts {
				if dir, ok := strings.CutPrefix(option, "upperdir="); ok {
					dirs = append(dirs, dir)
				}
			}
		}
	}

	var errs []error
	for _, dir := range dirs {
		files, err := os.ReadDir(dir)
		errs = append(errs, err)
		for _, file := range files {
			errs = append(errs, os.RemoveAll(filepath.Join(dir, file.Name())))
		}
	}
	return errors.Join(errs...)
}

// pruneOldInstances removes old instances of containers with their files, and old sandboxes without containers. It
// keeps the newest two instances of each container, whose logs can be read.
func (d podDisk) pruneOldInstances(ctx context.Context, id podIdentity, observed *kubecontainer.PodStatus) error {
	var errs []error
	instanceCount := make(map[string]int)
	// The statuses are sorted newest first, so a count of 1 marks the newest instance of a container.
	for _, s := range observed.ContainerStatuses {
		instanceCount[s.Name]++
		switch {
		case instanceCount[s.Name] == 1:
			errs = append(errs, d.removeOldLogs(id, s))
		case instanceCount[s.Name] > 2 && s.State == kubecontainer.ContainerStateExited:
			errs = append(errs, d.runtime.RemoveContainer(ctx, s.ID.ID))
		}
	}

	for i, s := range observed.SandboxStatuses {
		if i == 0 || isSandboxReady(s) { // the first sandbox is the newest, which is always kept
			continue
		}

		containers, err := d.runtime.ListContainers(ctx, &cri.ContainerFilter{PodSandboxId: s.Id})
		if err == nil && len(containers) == 0 {
			err = d.runtime.RemovePodSandbox(ctx, s.Id)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// removeOldLogs removes the logs, including rotated ones, and the termination messages of all but the last two
// instances of a container. It goes by file name, because the runtime may no longer know these instances, for example
// after `minato down`.
func (d podDisk) removeOldLogs(id podIdentity, newest *kubecontainer.Status) error {
	var errs []error
	for _, dir := range []string{d.runtime.logDir(id), filepath.Join(d.volumes.PodDir(id.uid), "containers")} {
		dir = filepath.Join(dir, newest.Name)
		files, err := os.ReadDir(dir)
		if !errors.Is(err, os.ErrNotExist) {
			errs = append(errs, err)
		}

		for _, file := range files {
			// Each file name starts with the attempt number, as in "3", "3.log" or "3.log.20240101-120000".
			number, _, _ := strings.Cut(file.Name(), ".")
			if attempt, err := strconv.Atoi(number); err == nil && attempt < newest.RestartCount-1 {
				errs = append(errs, os.RemoveAll(filepath.Join(dir, file.Name())))
			}
		}
	}
	return errors.Join(errs...)
}

// removePod removes the stopped containers, the sandboxes and the files of a pod.
func (d podDisk) removePod(ctx context.Context, id podIdentity, observed *kubecontainer.PodStatus) error {
	for _, s := range observed.ContainerStatuses {
		if err := d.runtime.RemoveContainer(ctx, s.ID.ID); err != nil {
			return fmt.Errorf("remove container %s: %w", s.Name, err)
		}
	}

	for _, s := range observed.SandboxStatuses {
		if err := d.runtime.RemovePodSandbox(ctx, s.Id); err != nil {
			return fmt.Errorf("remove the sandbox: %w", err)
		}
	}

	if err := errors.Join(d.volumes.RemovePodDir(id.uid), cgroup.Remove(d.runtime.podCgroup(id))); err != nil {
		return err
	}

	// The log directory goes last, because removeOrphans uses it to find a pod whose cleanup was interrupted.
	return os.RemoveAll(d.runtime.logDir(id))
}

// reclaimSpace removes the volumes and containers of a finished pod, but keeps its logs. It returns the number of
// removed containers.
func (d podDisk) reclaimSpace(ctx context.Context, uid types.UID) (int, error) {
	if err := d.volumes.RemovePodDir(uid); err != nil {
		return 0, err
	}

	containers, err := d.runtime.listPodContainers(ctx, uid)
	if err != nil {
		return 0, err
	}

	for _, c := range containers {
		if err := d.runtime.RemoveContainer(ctx, c.Id); err != nil {
			return 0, fmt.Errorf("remove container %s: %w", c.GetMetadata().GetName(), err)
		}
	}
	return len(containers), nil
}

// hasStorageLimit reports whether a pod has any limit on disk space.
func hasStorageLimit(pod *v1.Pod) bool {
	for i := range pod.Spec.Volumes {
		if e := pod.Spec.Volumes[i].EmptyDir; e != nil && e.SizeLimit != nil && e.SizeLimit.Sign() > 0 {
			return true
		}
	}

	limits := resourcehelper.PodLimits(pod, resourcehelper.PodResourcesOptions{})
	_, limited := limits[v1.ResourceEphemeralStorage]
	return limited
}

// measurePod measures the disk usage of a pod. If it returns an error, the result still holds everything that could be
// measured.
func (d podDisk) measurePod(ctx context.Context, pod *v1.Pod) (stats.PodStats, error) {
	podStats := stats.PodStats{PodRef: stats.PodReference{Name: pod.Name, Namespace: pod.Namespace, UID: string(pod.UID)}}
	var total uint64
	var errs []error

	for i := range pod.Spec.Volumes {
		spec := &pod.Spec.Volumes[i]
		if spec.EmptyDir == nil {
			continue
		}

		used, err := measureDir(d.volumes.Path(pod, spec))
		errs = append(errs, err)
		podStats.VolumeStats = append(podStats.VolumeStats, stats.VolumeStats{Name: spec.Name, FsStats: *used})
		if spec.EmptyDir.Medium == v1.StorageMediumDefault { // a volume in memory takes no disk space
			total += *used.UsedBytes
		}
	}

	layers, err := d.measureWritableLayers(ctx, pod)
	errs = append(errs, err)
	for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
		logs, err := measureDir(filepath.Join(d.runtime.logDir(identityOfPod(pod)), c.Name))
		errs = append(errs, err)
		layer := cmp.Or(layers[c.Name], newFsStats(0, 0))
		podStats.Containers = append(podStats.Containers, stats.ContainerStats{Name: c.Name, Logs: logs, Rootfs: layer})
		total += *logs.UsedBytes + *layer.UsedBytes
	}

	podStats.EphemeralStorage = newFsStats(total, 0)
	return podStats, errors.Join(errs...)
}

func newFsStats(bytes, inodes uint64) *stats.FsStats {
	return &stats.FsStats{UsedBytes: &bytes, InodesUsed: &inodes}
}

func measureDir(dir string) (*stats.FsStats, error) {
	bytes, inodes, err := volumes.DiskUsage(dir)
	return newFsStats(bytes, inodes), err
}

// measureWritableLayers returns the size of the writable layers of a pod's containers, keyed by container name.
func (d podDisk) measureWritableLayers(ctx context.Context, pod *v1.Pod) (map[string]*stats.FsStats, error) {
	list, err := d.runtime.ListContainerStats(ctx, &cri.ContainerStatsFilter{LabelSelector: podSelector(pod.UID)})
	if err != nil {
		return nil, fmt.Errorf("read the disk usage of containers: %w", err)
	}

	layers := make(map[string]*stats.FsStats)
	for _, s := range list {
		name := s.GetAttributes().GetMetadata().GetName()
		used := s.GetWritableLayer()
		if layers[name] == nil {
			layers[name] = newFsStats(0, 0)
		}
		*layers[name].UsedBytes += used.GetUsedBytes().GetValue()
		*layers[name].InodesUsed += used.GetInodesUsed().GetValue()
	}
	return layers, nil
}
