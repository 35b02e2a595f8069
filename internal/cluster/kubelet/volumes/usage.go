//go:build linux

package volumes

import (
	"errors"
	"io/fs"
	"path/filepath"

	v1 "k8s.io/api/core/v1"
	volumefs "k8s.io/kubernetes/pkg/volume/util/fs"
)

// Path returns the volume's path inside the pod's directory, which exists only as long as the pod.
func (v Volumes) Path(pod *v1.Pod, spec *v1.Volume) string {
	return filepath.Join(v.PodDir(pod.UID), "volumes", spec.Name)
}

// DiskUsage returns the bytes and inodes that a directory uses, or zero if it does not exist. It tolerates files being
// created and deleted during the scan.
func DiskUsage(dir string) (bytes, inodes uint64, err error) {
	usage, err := volumefs.DiskUsage(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, 0, nil
	}
	return uint64(usage.Bytes), uint64(usage.Inodes), err
}
