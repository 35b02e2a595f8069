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

// podDisk is what pods take up on the node: sandboxes, containers with their layers, volumes and logs. It measures
// and removes them.
type podDisk struct {
	runtime *nodeRuntime
	volumes volumes.Volumes
}

// deleteFiles deletes what a pod's containers have written to their layers and to emptyDir volumes.
func (d podDisk) deleteFiles(pod *v1.Pod, runtime *kubecontainer.PodStatus) error {
	var dirs []string
	for i := range pod.Spec.Volumes {
		if pod.Spec.Volumes[i].EmptyDir != nil {
			dirs = append(dirs, d.volumes.Path(pod, &pod.Spec.Volumes[i]))
		}
	}

	table, err := mount.NewWithoutSystemd("").List()
	if err != nil {
		return fmt.Errorf("list mounts: %w", err)
	}

	for _, c := range runtime.ContainerStatuses {
		for _, m := range table {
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

// prune removes old instances of containers with their files, and old sandboxes without containers. It keeps the newest
// two instances of each container, whose logs can be read.
func (d podDisk) prune(ctx context.Context, id identity, runtime *kubecontainer.PodStatus) error {
	var errs []error
	seen := make(map[string]int)
	for _, s := range runtime.ContainerStatuses {
		seen[s.Name]++
		switch {
		case seen[s.Name] == 1:
			errs = append(errs, d.removeFiles(id, s))
		case seen[s.Name] > 2 && s.State == kubecontainer.ContainerStateExited:
			errs = append(errs, d.runtime.RemoveContainer(ctx, s.ID.ID))
		}
	}

	for i, s := range runtime.SandboxStatuses {
		if i == 0 || isReady(s) {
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

// removeFiles removes the logs, including rotated ones, and the termination messages of the instances of a container
// that are older than the last two. The runtime may have lost these instances, for example by `minato down`.
func (d podDisk) removeFiles(id identity, newest *kubecontainer.Status) error {
	var errs []error
	for _, dir := range []string{d.runtime.logDir(id), filepath.Join(d.volumes.PodDir(id.uid), "containers")} {
		dir = filepath.Join(dir, newest.Name)
		files, err := os.ReadDir(dir)
		if !errors.Is(err, os.ErrNotExist) {
			errs = append(errs, err)
		}
		for _, file := range files {
			number, _, _ := strings.Cut(file.Name(), ".")
			if attempt, err := strconv.Atoi(number); err == nil && attempt < newest.RestartCount-1 {
				errs = append(errs, os.RemoveAll(filepath.Join(dir, file.Name())))
			}
		}
	}
	return errors.Join(errs...)
}

// remove removes the stopped containers, the sandboxes and the files of a pod.
func (d podDisk) remove(ctx context.Context, id identity, runtime *kubecontainer.PodStatus) error {
	for _, s := range runtime.ContainerStatuses {
		if err := d.runtime.RemoveContainer(ctx, s.ID.ID); err != nil {
			return fmt.Errorf("remove container %s: %w", s.Name, err)
		}
	}

	for _, s := range runtime.SandboxStatuses {
		if err := d.runtime.RemovePodSandbox(ctx, s.Id); err != nil {
			return fmt.Errorf("remove the sandbox: %w", err)
		}
	}

	if err := errors.Join(d.volumes.RemovePodDir(id.uid), cgroup.Remove(d.runtime.cgroup(id))); err != nil {
		return err
	}
	return os.RemoveAll(d.runtime.logDir(id)) // last: by this folder a later process finds the pod (removeOrphans)
}

// discard removes the volumes and containers of an ended pod to free disk space; its logs stay. It returns the number
// of removed containers.
func (d podDisk) discard(ctx context.Context, uid types.UID) (int, error) {
	if err := d.volumes.RemovePodDir(uid); err != nil {
		return 0, err
	}
	containers, err := d.runtime.containersOf(ctx, uid)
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

// limitsStorage reports whether a pod has any limit on disk space.
func limitsStorage(pod *v1.Pod) bool {
	for i := range pod.Spec.Volumes {
		if e := pod.Spec.Volumes[i].EmptyDir; e != nil && e.SizeLimit != nil && e.SizeLimit.Sign() > 0 {
			return true
		}
	}
	_, limited := resourcehelper.PodLimits(pod, resourcehelper.PodResourcesOptions{})[v1.ResourceEphemeralStorage]
	return limited
}

// usage measures the disk usage of a pod. After an error, the result has what could be measured.
func (d podDisk) usage(ctx context.Context, pod *v1.Pod) (stats.PodStats, error) {
	p := stats.PodStats{PodRef: stats.PodReference{Name: pod.Name, Namespace: pod.Namespace, UID: string(pod.UID)}}
	var total uint64
	var errs []error
	for i := range pod.Spec.Volumes {
		spec := &pod.Spec.Volumes[i]
		if spec.EmptyDir == nil {
			continue
		}
		used, err := folderStats(d.volumes.Path(pod, spec))
		errs = append(errs, err)
		p.VolumeStats = append(p.VolumeStats, stats.VolumeStats{Name: spec.Name, FsStats: *used})
		if spec.EmptyDir.Medium == v1.StorageMediumDefault {
			total += *used.UsedBytes
		}
	}

	layers, err := d.layers(ctx, pod)
	errs = append(errs, err)
	for _, c := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
		logs, err := folderStats(filepath.Join(d.runtime.logDir(identify(pod)), c.Name))
		errs = append(errs, err)
		layer := cmp.Or(layers[c.Name], fsStats(0, 0))
		p.Containers = append(p.Containers, stats.ContainerStats{Name: c.Name, Logs: logs, Rootfs: layer})
		total += *logs.UsedBytes + *layer.UsedBytes
	}

	p.EphemeralStorage = fsStats(total, 0)
	return p, errors.Join(errs...)
}

func fsStats(bytes, inodes uint64) *stats.FsStats {
	return &stats.FsStats{UsedBytes: &bytes, InodesUsed: &inodes}
}

func folderStats(dir string) (*stats.FsStats, error) {
	bytes, inodes, err := volumes.DiskUsage(dir)
	return fsStats(bytes, inodes), err
}

// layers returns the size of the files that a pod's containers have written outside their volumes, by name.
func (d podDisk) layers(ctx context.Context, pod *v1.Pod) (map[string]*stats.FsStats, error) {
	list, err := d.runtime.ListContainerStats(ctx, &cri.ContainerStatsFilter{LabelSelector: selectPod(pod.UID)})
	if err != nil {
		return nil, fmt.Errorf("read the disk usage of containers: %w", err)
	}

	layers := make(map[string]*stats.FsStats)
	for _, s := range list {
		name := s.GetAttributes().GetMetadata().GetName()
		used := s.GetWritableLayer()
		if layers[name] == nil {
			layers[name] = fsStats(0, 0)
		}
		*layers[name].UsedBytes += used.GetUsedBytes().GetValue()
		*layers[name].InodesUsed += used.GetInodesUsed().GetValue()
	}
	return layers, nil
}
