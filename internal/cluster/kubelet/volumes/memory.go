//go:build linux

package volumes

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
	v1 "k8s.io/api/core/v1"
	kubeletconfig "k8s.io/kubernetes/pkg/kubelet/apis/config"
	"k8s.io/kubernetes/pkg/kubelet/cm"
)

// needsTmpfs reports whether a volume with content from the API belongs on a tmpfs. As upstream, that is every kind but
// configMap.
func needsTmpfs(spec *v1.Volume) bool {
	return spec.Secret != nil || spec.Projected != nil || spec.DownwardAPI != nil
}

// mountMemoryEmptyDir mounts the tmpfs of an createEmptyDir, unless dir is a mount point already. After a reboot, it is mounted again.
func (v Volumes) mountMemoryEmptyDir(pod *v1.Pod, dir string, spec *v1.EmptyDirVolumeSource) error {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}

	mounted, err := mountinfo.Mounted(dir)
	if err != nil || mounted {
		return err
	}
	if err := mountTmpfs(dir, 0o777, v.memoryLimit(pod, spec)); err != nil {
		return err
	}
	if err := applyFSGroup(pod, dir, false); err != nil {
		return errors.Join(err, lazyUnmount(dir))
	}
	return nil
}

// mountSecretDir mounts the tmpfs of a volume that is needsTmpfs. A folder in which an earlier version of minato has written
// files stays on the disk: running containers would not see a new mount, and their tokens would expire.
func (v Volumes) mountSecretDir(pod *v1.Pod, dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	mounted, err := mountinfo.Mounted(dir)
	if err != nil || mounted {
		return err
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) > 0 {
		return err
	}
	return mountTmpfs(dir, 0o755, v.memoryLimit(pod, &v1.EmptyDirVolumeSource{}))
}

// RemoveSecretsOnDisk removes the volumes of a pod that belong in memory but are on the disk, and reports whether there
// were any. No container of the pod may run. The next Sync makes them again, in memory.
func (v Volumes) RemoveSecretsOnDisk(pod *v1.Pod) (removed bool, err error) {
	for i := range pod.Spec.Volumes {
		spec := &pod.Spec.Volumes[i]
		if !needsTmpfs(spec) {
			continue
		}

		mounted, err := mountinfo.Mounted(v.Path(pod, spec))
		if mounted || errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err == nil {
			removed = true
			err = v.removeVolume(pod.UID, spec.Name)
		}
		if err != nil {
			return removed, fmt.Errorf("move volume %s into memory: %w", spec.Name, err)
		}
	}
	return removed, nil
}

// mountTmpfs mounts a tmpfs that is never swapped out, if the kernel has that option (Linux 6.4).
func mountTmpfs(dir string, mode fs.FileMode, size int64) error {
	options := fmt.Sprintf("mode=%#o,size=%d", uint32(mode), size)
	if supportsNoSwap() {
		options += ",noswap"
	}
	return os.NewSyscallError("mount tmpfs", unix.Mount("tmpfs", dir, "tmpfs", 0, options))
}

// supportsNoSwap reports whether we may use that option of tmpfs. It asks without a mount, because the kernel prints each
// option of a mount that it refuses on the console.
func supportsNoSwap() bool {
	tmpfs, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return false
	}
	defer unix.Close(tmpfs)
	return unix.FsconfigSetFlag(tmpfs, "noswap") == nil
}

// memoryLimit returns the smallest of three limits: the volume's own, the memory limit of the pod, and the memory of
// the node (calculateEmptyDirMemorySize of pkg/volume/emptydir).
func (v Volumes) memoryLimit(pod *v1.Pod, spec *v1.EmptyDirVolumeSource) int64 {
	limit := v.NodeMemory.Value()
	if pods := cm.ResourceConfigForPod(pod, false, cm.QuotaPeriod, false,
		kubeletconfig.NoneMemoryReservationPolicy).Memory; pods != nil && *pods > 0 {
		limit = min(limit, *pods)
	}
	if spec.SizeLimit != nil && spec.SizeLimit.Value() > 0 {
		limit = min(limit, spec.SizeLimit.Value())
	}
	return limit
}
