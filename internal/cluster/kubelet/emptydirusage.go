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
	var all []EmptyDirUsage
	for _, entry := range logs {
		id, ok := podOfLogs(entry.Name())
		if !ok {
			continue
		}
		l := EmptyDirUsage{Pod: id.namespace + "/" + id.name, uid: id.uid, volumes: v}
		if l.Bytes, _, err = volumes.DiskUsage(filepath.Join(v.PodDir(l.uid), "volumes")); err != nil {
			return nil, err
		}
		all = append(all, l)
	}

	slices.SortFunc(all, func(a, b EmptyDirUsage) int { return cmp.Compare(b.Bytes, a.Bytes) })
	return all, nil
}

// RemoveVolumes removes the volumes. The pod gets new ones when it starts.
func (l EmptyDirUsage) RemoveVolumes() error { return l.volumes.RemovePodDir(l.uid) }
