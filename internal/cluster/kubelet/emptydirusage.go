//go:build linux

package kubelet

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"k8s.io/apimachinery/pkg/types"

	"minato/internal/cluster/kubelet/volumes"
)

// EmptyDirUsage is the disk space used by the emptyDir volumes of a pod whose kubelet is stopped.
type EmptyDirUsage struct {
	Pod   string // namespace/name
	Bytes uint64

	uid     types.UID
	volumes volumes.Volumes
}

// ListEmptyDirUsage returns the usage of each pod of a stopped kubelet, largest first. The arguments are the kubelet's
// Config.StateDir and Config.PodLogsDir.
func ListEmptyDirUsage(stateDir, podLogsDir string) ([]EmptyDirUsage, error) {
	logs, err := os.ReadDir(podLogsDir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	v := volumes.Volumes{Dir: podsDir(stateDir)}
	var usages []EmptyDirUsage
	for _, entry := range logs {
		id, ok := parseLogDirName(entry.Name())
		if !ok {
			continue
		}

		usage := EmptyDirUsage{Pod: id.namespace + "/" + id.name, uid: id.uid, volumes: v}
		usage.Bytes, _, err = volumes.DiskUsage(filepath.Join(v.PodDir(usage.uid), "volumes"))
		if err != nil {
			return nil, err
		}
		usages = append(usages, usage)
	}

	slices.SortFunc(usages, func(a, b EmptyDirUsage) int { return cmp.Compare(b.Bytes, a.Bytes) })
	return usages, nil
}

// RemoveVolumes removes the pod's volumes. They are created again when the pod starts.
func (u EmptyDirUsage) RemoveVolumes() error { return u.volumes.RemovePodDir(u.uid) }
