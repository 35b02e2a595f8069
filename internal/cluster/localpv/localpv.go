// Package localpv provides persistent volumes that are directories on this machine. Its Plugin plugs into upstream's
// volume controllers, which do everything else: they bind claims, write the PersistentVolume objects and record Events.
package localpv

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	storagehelpers "k8s.io/component-helpers/storage/volume"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/pkg/volume"

	"minato/internal/cluster/mounts"
)

// Provisioner is the name of the plugin. StorageClasses refer to it.
const Provisioner = "minato.io/folder"

// Dir is the directory that contains one subdirectory per volume, named PERSISTENTVOLUME_NAMESPACE_CLAIM.
type Dir string

// maxFileNameLength is the longest file name in Linux' file systems, in bytes.
const maxFileNameLength = 255

// VolumePath returns the directory of a volume. ok is false for volumes that Plugin has not created.
//
// The path in a PersistentVolume is not trusted, because users can write it. Only its last element is used, and that
// must start with the volume's name. So a volume cannot point to another volume's directory, or outside d.
func (d Dir) VolumePath(pv *v1.PersistentVolume) (path string, ok bool) {
	if pv.Annotations[storagehelpers.AnnDynamicallyProvisioned] != Provisioner || pv.Spec.Local == nil {
		return "", false
	}
	name := filepath.Base(pv.Spec.Local.Path)
	return filepath.Join(string(d), name), strings.HasPrefix(name, pv.Name+"_")
}

// ClaimNames converts the names of volume directories to the names of their claims, as NAMESPACE/NAME. Very long names
// are truncated.
func ClaimNames(dirNames []string) (claims []string) {
	for _, name := range dirNames {
		_, claim, _ := strings.Cut(name, "_")
		claims = append(claims, strings.Replace(claim, "_", "/", 1))
	}
	return claims
}

// Plugin creates, deletes and expands volumes. The embedded VolumePlugin is nil: it stands in for the methods that only
// a kubelet would call.
type Plugin struct {
	volume.VolumePlugin
	Dir Dir
}

// The interfaces through which upstream's controllers use the plugin.
var (
	_ volume.ProvisionableVolumePlugin = Plugin{}
	_ volume.DeletableVolumePlugin     = Plugin{}
	_ volume.ExpandableVolumePlugin    = Plugin{}
)

// Init implements volume.VolumePlugin.
func (Plugin) Init(volume.VolumeHost) error { return nil }

// GetPluginName implements volume.VolumePlugin.
func (Plugin) GetPluginName() string { return Provisioner }

// CanSupport implements volume.VolumePlugin.
func (p Plugin) CanSupport(spec *volume.Spec) bool {
	if spec.PersistentVolume == nil {
		return false
	}
	_, ok := p.Dir.VolumePath(spec.PersistentVolume)
	return ok
}

// SupportsMountOption implements volume.VolumePlugin.
func (Plugin) SupportsMountOption() bool { return false }

// RequiresFSResize implements volume.ExpandableVolumePlugin.
func (Plugin) RequiresFSResize() bool { return false }

// ExpandVolumeDevice implements volume.ExpandableVolumePlugin. There is nothing to do, because the size of a directory
// is not limited.
func (Plugin) ExpandVolumeDevice(_ *volume.Spec, size, _ resource.Quantity) (resource.Quantity, error) {
	return size, nil
}

// NewProvisioner implements volume.ProvisionableVolumePlugin.
func (p Plugin) NewProvisioner(_ klog.Logger, options volume.VolumeOptions) (volume.Provisioner, error) {
	return provisioner{p.Dir, options}, nil
}

// NewDeleter implements volume.DeletableVolumePlugin.
func (p Plugin) NewDeleter(_ klog.Logger, spec *volume.Spec) (volume.Deleter, error) {
	path, ok := p.Dir.VolumePath(spec.PersistentVolume)
	if !ok {
		return nil, errors.New("minato has not created the data of this volume; delete it yourself")
	}
	return deleter{path: path}, nil
}

type provisioner struct {
	dir Dir
	volume.VolumeOptions
}

// Provision creates the directory of a volume. node is where the first pod of the claim will run. It is nil if the
// StorageClass does not wait for a pod.
func (p provisioner) Provision(node *v1.Node, topologies []v1.TopologySelectorTerm) (*v1.PersistentVolume, error) {
	claim := p.PVC.Spec
	switch {
	case claim.VolumeMode != nil && *claim.VolumeMode != v1.PersistentVolumeFilesystem:
		return nil, errors.New("minato has no block devices for pods; use volumeMode Filesystem")
	case claim.Selector != nil:
		return nil, errors.New("a new volume has no labels that the selector could match; leave the selector out")
	case len(p.Parameters) > 0:
		return nil, errors.New("this provisioner has no parameters; leave them out of the StorageClass")
	case node == nil && len(topologies) > 0:
		return nil, errors.New("allowedTopologies need volumeBindingMode WaitForFirstConsumer in the StorageClass")
	}

	name := p.PVName + "_" + p.PVC.Namespace + "_" + p.PVC.Name
	path := filepath.Join(string(p.dir), name[:min(len(name), maxFileNameLength)])
	if err := createVolumeDir(path); err != nil {
		return nil, err
	}

	return &v1.PersistentVolume{
		ObjectMeta: metav1.ObjectMeta{Name: p.PVName},
		Spec: v1.PersistentVolumeSpec{
			PersistentVolumeReclaimPolicy: p.PersistentVolumeReclaimPolicy,
			AccessModes:                   claim.AccessModes,
			Capacity:                      v1.ResourceList{v1.ResourceStorage: claim.Resources.Requests[v1.ResourceStorage]},
			PersistentVolumeSource:        v1.PersistentVolumeSource{Local: &v1.LocalVolumeSource{Path: path}},
			NodeAffinity:                  nodeAffinity(node, claim.AccessModes),
		},
	}, nil
}

// createVolumeDir creates the directory of a volume. Containers of any user can write to it, as in kind and minikube.
func createVolumeDir(path string) error {
	return errors.Join(os.MkdirAll(path, 0o700), os.Chmod(path, 0o777))
}

// CreateMissingVolumes creates the named volume directories that do not exist yet, and returns the names of the new
// ones.
func (d Dir) CreateMissingVolumes(names []string) (created []string, err error) {
	for _, name := range names {
		path := filepath.Join(string(d), filepath.Base(name))
		if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err := createVolumeDir(path); err != nil {
			return created, err
		}
		created = append(created, name)
	}
	return created, nil
}

// nodeAffinity pins a volume to the node of its first pod, as in a cluster of several machines. Volumes with a
// multi-node access mode can be used on every node, because all nodes share the disk.
func nodeAffinity(node *v1.Node, modes []v1.PersistentVolumeAccessMode) *v1.VolumeNodeAffinity {
	requirement := v1.NodeSelectorRequirement{Key: v1.LabelHostname, Operator: v1.NodeSelectorOpExists}
	shared := slices.Contains(modes, v1.ReadWriteMany) || slices.Contains(modes, v1.ReadOnlyMany)
	if node != nil && !shared {
		requirement.Operator = v1.NodeSelectorOpIn
		requirement.Values = []string{node.Labels[v1.LabelHostname]}
	}

	term := v1.NodeSelectorTerm{MatchExpressions: []v1.NodeSelectorRequirement{requirement}}
	return &v1.VolumeNodeAffinity{Required: &v1.NodeSelector{NodeSelectorTerms: []v1.NodeSelectorTerm{term}}}
}

// deleter deletes the directory of a volume. The embedded Volume is nil: it stands in for the methods that only a
// kubelet would call.
type deleter struct {
	volume.Volume
	path string
}

// Delete removes the volume's directory. It first unmounts anything that a privileged pod has mounted inside it, so
// that the files of those mounts are not deleted.
func (d deleter) Delete() error {
	if err := mounts.UnmountBelow(d.path); err != nil {
		return err
	}
	return os.RemoveAll(d.path)
}
