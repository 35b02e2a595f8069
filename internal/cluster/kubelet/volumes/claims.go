//go:build linux

package volumes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/component-helpers/storage/ephemeral"
	storagehelpers "k8s.io/component-helpers/storage/volume"
	volumeutil "k8s.io/kubernetes/pkg/volume/util"
)

// syncClaimVolume prepares the persistent volume that is bound to a claim. It records the result as a symbolic link in
// the pod's directory, owned by the volume's GID. The link lets containers restart while the API server is down, and
// ensures that the permissions of a large volume are changed only once per pod.
func (v Volumes) syncClaimVolume(ctx context.Context, pod *v1.Pod, spec *v1.Volume) (Volume, error) {
	readOnly := spec.PersistentVolumeClaim != nil && spec.PersistentVolumeClaim.ReadOnly
	link := v.Path(pod, spec)
	if path, err := os.Readlink(link); err == nil { // an earlier call has prepared the volume
		fi, err := os.Lstat(link)
		if err != nil {
			return Volume{}, err
		}
		return Volume{Path: path, ReadOnly: readOnly, GID: int64(fi.Sys().(*syscall.Stat_t).Gid)}, nil
	}

	pv, err := v.getBoundVolume(ctx, pod, spec)
	if err != nil {
		return Volume{}, err
	}

	var path string
	switch {
	case pv.Spec.HostPath != nil:
		path = pv.Spec.HostPath.Path
		err = prepareHostPath(pv.Spec.HostPath)
	case pv.Spec.Local != nil:
		path, err = v.prepareLocalVolume(pod, pv, readOnly)
	default:
		err = unsupportedSourceError(pv.Spec.PersistentVolumeSource, "hostPath, local or a claim without storageClassName")
	}
	if err != nil {
		return Volume{}, err
	}

	if err := os.MkdirAll(filepath.Dir(link), 0o755); err != nil {
		return Volume{}, err
	}

	// An annotation can name the group that has access to the volume. With 31 bits, the GID fits into an int32.
	gid, err := strconv.ParseUint(pv.Annotations[volumeutil.VolumeGidAnnotationKey], 10, 31)
	if err != nil {
		gid = 0 // like upstream, ignore a missing or invalid annotation
	}

	tmp := link + ".new" // renamed below, so that the link never appears without its group
	if err := errors.Join(os.RemoveAll(tmp), os.Symlink(path, tmp), os.Lchown(tmp, -1, int(gid))); err != nil {
		return Volume{}, err
	}
	return Volume{Path: path, ReadOnly: readOnly, GID: int64(gid)}, os.Rename(tmp, link)
}

// prepareLocalVolume returns the directory of a local PersistentVolume. Unless the volume is read-only, it gives the
// pod's fsGroup access to the directory.
func (v Volumes) prepareLocalVolume(pod *v1.Pod, pv *v1.PersistentVolume, readOnly bool) (string, error) {
	// A volume that minato has provisioned is in ProvisionedDir. Any other is at the path that its spec names.
	path, ok := v.ProvisionedDir.VolumePath(pv)
	if !ok {
		path = pv.Spec.Local.Path
	}

	info, err := os.Stat(path)
	if err != nil {
		return "", fmt.Errorf("the folder of PersistentVolume %s is missing: %w", pv.Name, err)
	}
	if !info.IsDir() {
		return "", fmt.Errorf("%s is not a folder; mount the device yourself, and use the folder", path)
	}

	if readOnly {
		return path, nil
	}
	return path, applyFSGroup(pod, path, accessReadWrite)
}

// getBoundVolume returns the PersistentVolume that is bound to one of the pod's claims. It fails if the pod cannot use
// the volume on its node (see createVolumeSpec in pkg/kubelet/volumemanager/populator).
func (v Volumes) getBoundVolume(ctx context.Context, pod *v1.Pod, spec *v1.Volume) (*v1.PersistentVolume, error) {
	name := ephemeral.VolumeClaimName(pod, spec)
	if spec.PersistentVolumeClaim != nil {
		name = spec.PersistentVolumeClaim.ClaimName
	}

	core := v.Client.CoreV1()
	claim, err := core.PersistentVolumeClaims(pod.Namespace).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}

	if spec.Ephemeral != nil {
		if err := ephemeral.VolumeIsForPod(pod, claim); err != nil {
			return nil, err
		}
	}

	switch {
	case claim.DeletionTimestamp != nil && !slices.Contains(claim.Finalizers, volumeutil.PVCProtectionFinalizer):
		return nil, fmt.Errorf("PersistentVolumeClaim %s is being deleted", name)
	case claim.Status.Phase != v1.ClaimBound || claim.Spec.VolumeName == "":
		return nil, fmt.Errorf("PersistentVolumeClaim %s is not bound; its Events say why", name)
	}

	pv, err := core.PersistentVolumes().Get(ctx, claim.Spec.VolumeName, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}

	node, err := core.Nodes().Get(ctx, pod.Spec.NodeName, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}

	switch {
	case pv.Spec.ClaimRef == nil || pv.Spec.ClaimRef.UID != claim.UID:
		return nil, fmt.Errorf("PersistentVolume %s is not bound to claim %s", pv.Name, name)
	case pv.Spec.VolumeMode != nil && *pv.Spec.VolumeMode != v1.PersistentVolumeFilesystem:
		return nil, errors.New("minato has no block devices for pods; use volumeMode Filesystem")
	}

	if err := storagehelpers.CheckNodeAffinity(pv, node.Labels); err != nil {
		return nil, fmt.Errorf("PersistentVolume %s cannot be used on %s: %w", pv.Name, node.Name, err)
	}
	return pv, nil
}
