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

// needsTmpfs reports whether a volume with content from the API must be kept in memory. As in upstream, this applies to
// every such volume type except configMap.
func needsTmpfs(spec *v1.Volume) bool {
	return spec.Secret != nil || spec.Projected != nil || spec.DownwardAPI != nil
}

// mountMemoryEmptyDir mounts the tmpfs for an emptyDir with medium Memory. It does nothing if dir is already a mount
// point. After a reboot, dir exists without its tmpfs, which is then mounted again.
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
	if err := applyFSGroup(pod, dir, accessReadWrite); err != nil {
		return errors.Join(err, lazyUnmount(dir))
	}
	return nil
}

// mountSecretDir mounts the tmpfs for a secret, projected or downwardAPI volume. It mounts nothing if an earlier
// version of minato has already written files to dir. Running containers would not see the new mount, so they would
// miss renewed tokens.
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

// mountTmpfs mounts a tmpfs at dir. It disables swapping for the mount if the kernel supports that (Linux 6.4 and
// later).
func mountTmpfs(dir string, mode fs.FileMode, size int64) error {
	options := fmt.Sprintf("mode=%#o,size=%d", uint32(mode), size)
	if supportsNoSwap() {
		options += ",noswap"
	}
	return os.NewSyscallError("mount tmpfs", unix.Mount("tmpfs", dir, "tmpfs", 0, options))
}

// supportsNoSwap reports whether the tmpfs option "noswap" can be used. It checks with fsopen instead of a trial mount,
// because the kernel prints every rejected mount option on the console.
func supportsNoSwap() bool {
	tmpfs, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return false
	}
	defer unix.Close(tmpfs)
	return unix.FsconfigSetFlag(tmpfs, "noswap") == nil
}

// memoryLimit returns the size for a tmpfs volume: the smallest of the volume's sizeLimit, the pod's memory limit and
// the node's memory (see calculateEmptyDirMemorySize in pkg/volume/emptydir).
func (v Volumes) memoryLimit(pod *v1.Pod, spec *v1.EmptyDirVolumeSource) int64 {
	limit := v.NodeMemory.Value()
	podConfig := cm.ResourceConfigForPod(pod, false, cm.QuotaPeriod, false, kubeletconfig.NoneMemoryReservationPolicy)
	if podConfig.Memory != nil && *podConfig.Memory > 0 {
		limit = min(limit, *podConfig.Memory)
	}
	if spec.SizeLimit != nil && spec.SizeLimit.Value() > 0 {
		limit = min(limit, spec.SizeLimit.Value())
	}
	return limit
}
