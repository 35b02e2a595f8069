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

// EmptyDirUsage is the disk space that a pod takes in its emptyDir volumes while its kubelet does not run.
type EmptyDirUsage struct {
	Pod   string // namespace/name
	Bytes uint64

	uid     types.UID
	volumes volumes.Volumes
}

// ListEmptyDirUsage lists the pods of a stopped kubelet, the largest first. The folders are those of its Config.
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
		if usage.Bytes, _, err = volumes.DiskUsage(filepath.Join(v.PodDir(usage.uid), "volumes")); err != nil {
			return nil, err
		}
		usages = append(usages, usage)
	}

	slices.SortFunc(usages, func(a, b EmptyDirUsage) int { return cmp.Compare(b.Bytes, a.Bytes) })
	return usages, nil
}

// RemoveVolumes removes the volumes. The pod gets new ones when it starts.
func (u EmptyDirUsage) RemoveVolumes() error { return u.volumes.RemovePodDir(u.uid) }
