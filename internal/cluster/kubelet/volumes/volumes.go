//go:build linux

// Package volumes creates the volumes of pods: emptyDir, hostPath, configMap, secret, downwardAPI and projected. It
// also resolves PersistentVolumeClaims to their volumes.
//
// Volumes with content from the API are written by upstream's AtomicWriter, so a container never sees a partial update.
// Calling Sync again updates them, and skips unchanged content. Volumes that can hold Secrets or tokens are kept on
// tmpfs.
//
// The package does not support CSI or quotas.
package volumes

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
	authenticationv1 "k8s.io/api/authentication/v1"
	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	envutil "k8s.io/kubernetes/pkg/kubelet/util/env"
	"k8s.io/kubernetes/pkg/volume"
	volumeutil "k8s.io/kubernetes/pkg/volume/util"
	"k8s.io/kubernetes/pkg/volume/util/subpath"
	mount "k8s.io/mount-utils"

	"minato/internal/cluster/kubelet/env"
	"minato/internal/cluster/localpv"
)

// ErrUnsupported indicates that a pod uses a volume type that this package does not support.
var ErrUnsupported = errors.New("minato has no volumes of this kind")

// TokenFunc requests a ServiceAccount token from the API.
type TokenFunc func(namespace, serviceAccount string,
	request *authenticationv1.TokenRequest) (*authenticationv1.TokenRequest, error)

// Volumes creates volumes below Dir/POD-UID/volumes. Its methods are safe for concurrent use for different pods.
type Volumes struct {
	Dir          string
	RequestToken TokenFunc
	Certificates Certificates
	NodeMemory   resource.Quantity // the node's memory, which caps the size of tmpfs volumes

	Client         kubernetes.Interface // used to look up claims and their volumes
	ProvisionedDir localpv.Dir          // holds the persistent volumes that minato has provisioned
}

// Volume is a prepared volume that can be mounted into containers.
type Volume struct {
	Path     string // path on the host; empty for an image volume
	ReadOnly bool   // mount read-only even if the container requests write access
	GID      int64  // supplemental group that the pod's processes need; 0 for none
}

// PodDir returns the directory that holds all files of a pod.
func (v Volumes) PodDir(uid types.UID) string { return filepath.Join(v.Dir, string(uid)) }

// Sync creates or updates the volumes of a pod, and returns them by name. It is idempotent. After an error, some of the
// volumes may already be set up.
func (v Volumes) Sync(ctx context.Context, pod *v1.Pod, src env.Sources) (map[string]Volume, error) {
	volumesByName := make(map[string]Volume, len(pod.Spec.Volumes))
	for i := range pod.Spec.Volumes {
		spec := &pod.Spec.Volumes[i]
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		vol, err := v.syncVolume(ctx, pod, spec, src)
		if err != nil {
			return nil, fmt.Errorf("MountVolume.SetUp failed for volume %q : %w", spec.Name, err)
		}
		volumesByName[spec.Name] = vol
	}
	return volumesByName, nil
}

// syncVolume creates or updates one volume of a pod.
func (v Volumes) syncVolume(ctx context.Context, pod *v1.Pod, spec *v1.Volume, src env.Sources) (Volume, error) {
	dir := v.Path(pod, spec)
	switch {
	case spec.EmptyDir != nil:
		return Volume{Path: dir}, v.createEmptyDir(pod, dir, spec.EmptyDir)
	case spec.HostPath != nil:
		return Volume{Path: spec.HostPath.Path}, prepareHostPath(spec.HostPath)
	case spec.PersistentVolumeClaim != nil, spec.Ephemeral != nil:
		return v.syncClaimVolume(ctx, pod, spec)
	case spec.Image != nil:
		return Volume{}, nil // the runtime mounts the image into each container
	}

	// All other supported volume types get their files from the API.
	payload, err := v.buildPayload(pod, spec, src)
	if err == nil && needsTmpfs(spec) {
		err = v.mountSecretDir(pod, dir)
	}
	if err != nil {
		return Volume{}, err
	}
	return Volume{Path: dir, ReadOnly: true}, writePayload(pod, spec.Name, dir, payload)
}

// createEmptyDir creates an emptyDir volume. An existing directory is left untouched, so that changes made by the
// containers are preserved.
func (v Volumes) createEmptyDir(pod *v1.Pod, dir string, spec *v1.EmptyDirVolumeSource) error {
	switch spec.Medium {
	case v1.StorageMediumMemory:
		return v.mountMemoryEmptyDir(pod, dir, spec)
	case v1.StorageMediumDefault: // a directory on disk, created below
	default:
		return fmt.Errorf("emptyDir of medium %q: %w", spec.Medium, ErrUnsupported)
	}

	if _, err := os.Stat(dir); err == nil {
		return nil
	}

	tmp := dir + ".new" // renamed once it is complete
	err := errors.Join(
		os.RemoveAll(tmp),
		os.MkdirAll(tmp, 0o777),
		os.Chmod(tmp, 0o777),
		applyFSGroup(pod, tmp, accessReadWrite),
	)
	if err != nil {
		return err
	}
	return os.Rename(tmp, dir)
}

// writePayload atomically writes the files of a volume into dir. It also creates the mount points for volumes nested
// below this one, because the runtime cannot create them inside a read-only volume.
func writePayload(pod *v1.Pod, name, dir string, payload map[string]volumeutil.FileProjection) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := volumeutil.MakeNestedMountpoints(name, dir, *pod); err != nil {
		return err
	}

	writer, err := volumeutil.NewAtomicWriter(dir, "pod "+pod.Namespace+"/"+pod.Name)
	if err != nil {
		return err
	}
	return writer.Write(payload, func(string) error { return applyFSGroup(pod, dir, accessReadOnly) })
}

// groupAccess is the access that a pod's fsGroup gets to a volume.
type groupAccess int

const (
	accessReadWrite groupAccess = iota
	accessReadOnly
)

// applyFSGroup changes the group and permissions of dir so that the pod's fsGroup has the given access.
func applyFSGroup(pod *v1.Pod, dir string, access groupAccess) error {
	security := pod.Spec.SecurityContext
	if security == nil {
		return nil
	}

	mounter := ownershipMounter{readOnly: access == accessReadOnly}
	ownership := volume.NewVolumeOwnership(mounter, dir, security.FSGroup, security.FSGroupChangePolicy, nil)
	return ownership.ChangePermissions()
}

// ownershipMounter is a stub volume.Mounter that passes a volume's attributes to upstream's fsGroup code.
type ownershipMounter struct {
	volume.Mounter
	readOnly bool
}

func (m ownershipMounter) GetAttributes() volume.Attributes {
	return volume.Attributes{Managed: true, ReadOnly: m.readOnly}
}

// prepareHostPath checks that a hostPath matches its HostPathType. For the "OrCreate" types, it first creates a missing
// path.
func prepareHostPath(spec *v1.HostPathVolumeSource) error {
	if spec.Type == nil {
		return nil
	}

	switch *spec.Type {
	case v1.HostPathUnset:
		return nil
	case v1.HostPathDirectoryOrCreate:
		if err := os.MkdirAll(spec.Path, 0o755); err != nil {
			return err
		}
	case v1.HostPathFileOrCreate:
		f, err := os.OpenFile(spec.Path, os.O_CREATE, 0o644)
		if err != nil {
			return err
		}
		f.Close()
	}

	fi, err := os.Stat(spec.Path)
	if err != nil {
		return fmt.Errorf("hostPath type check failed: %w", err)
	}

	matchesType := map[v1.HostPathType]bool{
		v1.HostPathDirectoryOrCreate: fi.IsDir(),
		v1.HostPathDirectory:         fi.IsDir(),
		v1.HostPathFileOrCreate:      fi.Mode().IsRegular(),
		v1.HostPathFile:              fi.Mode().IsRegular(),
		v1.HostPathSocket:            fi.Mode()&fs.ModeSocket != 0,
		v1.HostPathCharDev:           fi.Mode()&fs.ModeCharDevice != 0,
		v1.HostPathBlockDev:          fi.Mode()&fs.ModeDevice != 0 && fi.Mode()&fs.ModeCharDevice == 0,
	}
	if !matchesType[*spec.Type] {
		return fmt.Errorf("hostPath type check failed: %s is not a %s", spec.Path, *spec.Type)
	}
	return nil
}

// ReadEnvFileValue returns the value of key in an env file inside a volume, or "" if the key is missing (the kubelet's
// EnvFiles feature). It does not follow symbolic links out of the volume.
func ReadEnvFileValue(vol Volume, path, key string) (string, error) {
	if vol.Path == "" {
		return "", errors.New("cannot find the volume of the file of variables")
	}

	f, err := os.OpenInRoot(vol.Path, path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	// ParseEnv takes a path. Pass the path of the open file, so that no symbolic link is resolved a second time.
	return envutil.ParseEnv(fmt.Sprintf("/proc/self/fd/%d", f.Fd()), key)
}

// PrepareSubpath returns a host path from which a subPath of a volume can be mounted safely: a container cannot escape
// the volume through a symbolic link. RemoveVolumes cleans the path up.
func (v Volumes) PrepareSubpath(pod *v1.Pod, container string, index int, name string, vol Volume,
	path string) (string, error) {
	subpather := subpath.New(mount.NewWithoutSystemd(""))
	fullPath := filepath.Join(vol.Path, path)
	// A missing subPath is created as a directory with the same mode as the volume.
	if _, err := os.Stat(fullPath); errors.Is(err, fs.ErrNotExist) {
		fi, err := os.Stat(vol.Path)
		if err != nil {
			return "", err
		}
		if err := subpather.SafeMakeDir(path, vol.Path, fi.Mode()); err != nil {
			return "", fmt.Errorf("failed to create subPath directory for volumeMount %q of container %q: %w", name,
				container, err)
		}
	}

	mountSource, _, err := subpather.PrepareSafeSubpath(subpath.Subpath{ // on Linux, the cleanup function does nothing
		VolumeMountIndex: index,
		Path:             fullPath,
		VolumeName:       name,
		VolumePath:       vol.Path,
		PodDir:           v.PodDir(pod.UID),
		ContainerName:    container,
	})
	if err != nil {
		return "", fmt.Errorf("failed to prepare subPath for volumeMount %q of container %q: %w", name, container, err)
	}
	return mountSource, nil
}

// RemovePodDir removes a pod's directory, including all its volumes. It is idempotent.
func (v Volumes) RemovePodDir(uid types.UID) error {
	if err := v.RemoveVolumes(uid); err != nil {
		return err
	}
	return os.RemoveAll(v.PodDir(uid))
}

// RemoveVolumes removes the volumes of a pod whose containers have exited, and keeps the pod's other files. Data in
// persistent volumes and hostPaths is not deleted.
func (v Volumes) RemoveVolumes(uid types.UID) error {
	// Check both directories, because a hostPath volume only has an entry in volume-subpaths.
	for _, subdir := range []string{"volume-subpaths", "volumes"} {
		entries, err := os.ReadDir(filepath.Join(v.PodDir(uid), subdir))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		for _, entry := range entries {
			if err := v.removeVolume(uid, entry.Name()); err != nil {
				return err
			}
		}
	}
	return nil
}

// removeVolume unmounts and removes one volume, with its subPaths.
func (v Volumes) removeVolume(uid types.UID, name string) error {
	subpathDir := filepath.Join(v.PodDir(uid), "volume-subpaths", name)
	if _, err := os.Stat(subpathDir); !errors.Is(err, fs.ErrNotExist) {
		subpather := subpath.New(mount.NewWithoutSystemd(""))
		if err := subpather.CleanSubPaths(v.PodDir(uid), name); err != nil {
			return fmt.Errorf("remove subPaths of volume %s: %w", name, err)
		}
	}

	dir := filepath.Join(v.PodDir(uid), "volumes", name)
	if err := lazyUnmount(dir); err != nil {
		return err
	}
	return os.RemoveAll(dir)
}

// lazyUnmount detaches the mount at path, if there is one. A normal unmount would fail while another process, such as
// one that scans the state directory, keeps the mount busy.
func lazyUnmount(path string) error {
	err := unix.Unmount(path, unix.UMOUNT_NOFOLLOW|unix.MNT_DETACH)
	if err == nil || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
		return nil
	}
	return &fs.PathError{Op: "unmount", Path: path, Err: err}
}
