//go:build linux

package kubelet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	v1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	kubelettypes "k8s.io/kubelet/pkg/types"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	volumevalidation "k8s.io/kubernetes/pkg/volume/validation"

	"minato/internal/cluster/kubelet/volumes"
)

// podConfigGenerator generates the CRI configurations of sandboxes and containers.
type podConfigGenerator struct {
	client        kubernetes.Interface // for RuntimeClasses
	runtime       *nodeRuntime
	images        *imagePuller
	dns           podDNSConfigurer
	volumes       volumes.Volumes
	sources       *podDataSources
	clusterDomain string // Config.ClusterDomain
	seccompDir    string
	nodeIsHost    bool // the node has no network namespace of its own
	mappedIDs     mappedIDs
	nodeMemory    int64 // in bytes
}

// containerConfig returns the configuration of a new container (generateContainerConfig of pkg/kubelet/kuberuntime).
func (g *podConfigGenerator) containerConfig(ctx context.Context, pod *v1.Pod, c *v1.Container, imageRef string,
	sandbox podSandbox) (*cri.ContainerConfig, error) {
	if err := checkContainerSupported(c); err != nil {
		return nil, err
	}

	if len(sandbox.imageVolumeIDs) > 0 {
		if err := g.runtime.checkImageVolumeSupport(ctx, c, sandbox.imageVolumeIDs); err != nil {
			return nil, err
		}
	}

	user, err := g.images.readImageUser(ctx, imageRef)
	if err != nil {
		return nil, err
	}

	security, err := g.containerSecurityContext(pod, c, user)
	if err != nil {
		return nil, err
	}

	// A PersistentVolume can name a group that a process must be in to access it.
	for _, v := range sandbox.volumes {
		if v.GID != 0 {
			security.SupplementalGroups = append(security.SupplementalGroups, v.GID)
		}
	}

	src, err := g.sources.forPod(ctx, pod, sandbox.ips)
	if err != nil {
		return nil, err
	}

	// An environment variable can take its value from a file in one of the pod's volumes.
	src.FileValue = func(volume, path, key string) (string, error) {
		return volumes.ReadEnvFileValue(sandbox.volumes[volume], path, key)
	}

	vars, err := src.ContainerVars(pod, c)
	if err != nil {
		return nil, err
	}

	attempt, err := g.nextAttempt(pod, c, sandbox.status)
	if err != nil {
		return nil, err
	}

	mounts, err := g.containerMounts(pod, c, attempt, vars, sandbox)
	if err != nil {
		return nil, err
	}

	if err := os.MkdirAll(filepath.Join(g.runtime.logDir(identityOfPod(pod)), c.Name), 0o755); err != nil {
		return nil, err
	}

	command, args := kubecontainer.ExpandContainerCommandAndArgs(c, vars)
	config := &cri.ContainerConfig{
		Metadata:   &cri.ContainerMetadata{Name: c.Name, Attempt: uint32(attempt)},
		Image:      &cri.ImageSpec{Image: imageRef, UserSpecifiedImage: c.Image},
		Command:    command,
		Args:       args,
		WorkingDir: c.WorkingDir,
		Labels:     g.runtime.podLabels(identityOfPod(pod)),
		LogPath:    filepath.Join(c.Name, strconv.Itoa(attempt)+".log"),
		Stdin:      c.Stdin,
		StdinOnce:  c.StdinOnce,
		Tty:        c.TTY,
		Mounts:     mounts,
		Annotations: map[string]string{
			annotationHash:          strconv.FormatUint(kubecontainer.HashContainer(c), 16),
			annotationRestarts:      strconv.Itoa(attempt),
			annotationMessagePath:   c.TerminationMessagePath,
			annotationMessagePolicy: string(c.TerminationMessagePolicy),
		},
		Linux: &cri.LinuxContainerConfig{Resources: g.linuxResources(pod, c), SecurityContext: security},
	}

	config.Labels[kubelettypes.KubernetesContainerNameLabel] = c.Name
	if err := annotateResources(config, containerResources(pod, c)); err != nil {
		return nil, err
	}
	if err := shareTargetPIDNamespace(pod, c, sandbox.status, security.NamespaceOptions); err != nil {
		return nil, err
	}
	if c.Lifecycle != nil && c.Lifecycle.StopSignal != nil {
		config.StopSignal = cri.Signal(cri.Signal_value["SIGNAL_"+string(*c.Lifecycle.StopSignal)])
	}

	for _, v := range vars {
		config.Envs = append(config.Envs, &cri.KeyValue{Key: v.Name, Value: []byte(v.Value)})
	}
	return config, nil
}

// shareTargetPIDNamespace puts an ephemeral container into the PID namespace of its target container. It does nothing
// for other containers.
func shareTargetPIDNamespace(
	pod *v1.Pod, c *v1.Container, status *kubecontainer.PodStatus, namespaces *cri.NamespaceOption,
) error {
	for _, e := range pod.Spec.EphemeralContainers {
		if e.Name != c.Name || e.TargetContainerName == "" {
			continue
		}

		s := status.FindContainerStatusByName(e.TargetContainerName)
		if s == nil || s.State != kubecontainer.ContainerStateRunning {
			return fmt.Errorf("target container %s of ephemeral container %s is not running", e.TargetContainerName, c.Name)
		}
		namespaces.Pid = cri.NamespaceMode_TARGET
		namespaces.TargetId = s.ID.ID
	}
	return nil
}

// nextAttempt returns the attempt number for the next instance of a container; the first instance has number 0.
func (g *podConfigGenerator) nextAttempt(pod *v1.Pod, c *v1.Container, status *kubecontainer.PodStatus) (int, error) {
	s := status.FindContainerStatusByName(c.Name)
	switch {
	// This container was created but never started, and has just been removed. Reuse its attempt number.
	case s != nil && s.State == kubecontainer.ContainerStateCreated:
		return s.RestartCount, nil
	case s != nil:
		return s.RestartCount + 1, nil
	}

	// The runtime has no instance, but earlier ones may have left logs named N.log. Continue after the highest N.
	entries, err := os.ReadDir(filepath.Join(g.runtime.logDir(identityOfPod(pod)), c.Name))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}

	var next int
	for _, entry := range entries {
		number, _, _ := strings.Cut(entry.Name(), ".log")
		if n, err := strconv.Atoi(number); err == nil && n >= next {
			next = n + 1
		}
	}
	return next, nil
}

// containerMounts returns the mounts of a container: its volumes, /etc/hosts and the termination message file.
func (g *podConfigGenerator) containerMounts(pod *v1.Pod, c *v1.Container, attempt int, vars []kubecontainer.EnvVar,
	sandbox podSandbox) ([]*cri.Mount, error) {
	var mounts []*cri.Mount
	var mountsHostsFile bool
	for i, m := range c.VolumeMounts {
		mountsHostsFile = mountsHostsFile || m.MountPath == hostsPath
		mount, err := g.volumeMount(pod, c, i, vars, sandbox)
		if err != nil {
			return nil, err
		}
		mounts = append(mounts, mount)
	}

	// Generate /etc/hosts, unless the container mounts its own or the pod has no address.
	if !mountsHostsFile && (len(sandbox.ips) > 0 || pod.Spec.HostNetwork) {
		file, err := g.writeHosts(pod, sandbox.ips)
		if err != nil {
			return nil, fmt.Errorf("write the pod's hosts file: %w", err)
		}
		mounts = append(mounts, &cri.Mount{HostPath: file, ContainerPath: hostsPath})
	}

	if c.TerminationMessagePath == "" {
		return mounts, nil
	}

	// The container may run as any user, so make the file world-writable. Chmod undoes the effect of the umask.
	file := filepath.Join(g.volumes.PodDir(pod.UID), "containers", c.Name, strconv.Itoa(attempt))
	err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o750), os.WriteFile(file, nil, 0o666), os.Chmod(file, 0o666))
	if err != nil {
		return nil, fmt.Errorf("make the termination message file: %w", err)
	}
	return append(mounts, &cri.Mount{HostPath: file, ContainerPath: c.TerminationMessagePath}), nil
}

// volumeMount returns the CRI mount for the container's volumeMount at index.
func (g *podConfigGenerator) volumeMount(pod *v1.Pod, c *v1.Container, index int, vars []kubecontainer.EnvVar,
	sandbox podSandbox) (*cri.Mount, error) {
	m := c.VolumeMounts[index]
	volume, ok := sandbox.volumes[m.Name]
	if !ok {
		return nil, fmt.Errorf("cannot find volume %q to mount into container %q", m.Name, c.Name)
	}

	mount := &cri.Mount{
		HostPath:      volume.Path,
		ContainerPath: m.MountPath,
		Readonly:      m.ReadOnly || volume.ReadOnly,
		Propagation:   mountPropagation(m),
	}
	if !filepath.IsAbs(mount.ContainerPath) {
		mount.ContainerPath = "/" + mount.ContainerPath
	}

	subPath := m.SubPath
	var err error
	if m.SubPathExpr != "" {
		subPath, err = kubecontainer.ExpandContainerVolumeMounts(m, vars)
		if err != nil {
			return nil, err
		}
	}

	// The runtime mounts an image volume itself, and also resolves its subPath.
	if image, ok := sandbox.imageVolumeIDs[m.Name]; ok {
		mount.Image = &cri.ImageSpec{Image: image}
		mount.ImageSubPath = subPath
		mount.Readonly = true
		return mount, nil
	}

	if subPath == "" {
		return mount, nil
	}
	if filepath.IsAbs(subPath) {
		return nil, fmt.Errorf("error SubPath `%s` must not be an absolute path", subPath)
	}
	if err := volumevalidation.ValidatePathNoBacksteps(subPath); err != nil {
		return nil, fmt.Errorf("unable to provision SubPath `%s`: %w", subPath, err)
	}

	mount.HostPath, err = g.volumes.PrepareSubpath(pod, c.Name, index, m.Name, volume, subPath)
	return mount, err
}

func mountPropagation(m v1.VolumeMount) cri.MountPropagation {
	switch {
	case m.MountPropagation == nil:
		return cri.MountPropagation_PROPAGATION_PRIVATE
	case *m.MountPropagation == v1.MountPropagationHostToContainer:
		return cri.MountPropagation_PROPAGATION_HOST_TO_CONTAINER
	case *m.MountPropagation == v1.MountPropagationBidirectional:
		return cri.MountPropagation_PROPAGATION_BIDIRECTIONAL
	}
	return cri.MountPropagation_PROPAGATION_PRIVATE
}

// writeHosts writes the pod's /etc/hosts and returns its path.
func (g *podConfigGenerator) writeHosts(pod *v1.Pod, ips []string) (string, error) {
	dir := g.volumes.PodDir(pod.UID)
	file := filepath.Join(dir, "etc-hosts")

	host, domain := podHostname(pod, g.clusterDomain)
	content := podHostsFile(ips, host, domain, pod.Spec.HostAliases)
	if pod.Spec.HostNetwork {
		var err error
		content, err = hostNetworkHostsFile(hostsPath, pod.Spec.HostAliases)
		if err != nil {
			return "", err
		}
	}

	return file, errors.Join(os.MkdirAll(dir, 0o750), os.WriteFile(file, content, 0o644), os.Chmod(file, 0o644))
}

// checkContainerSupported returns an error for fields of a container that minato would otherwise silently ignore.
func checkContainerSupported(c *v1.Container) error {
	if len(c.VolumeDevices) > 0 {
		return fmt.Errorf("volumeDevice %q: minato has no block volumes", c.VolumeDevices[0].Name)
	}
	for _, m := range c.VolumeMounts {
		if m.RecursiveReadOnly != nil && *m.RecursiveReadOnly == v1.RecursiveReadOnlyEnabled {
			return fmt.Errorf("volume %q requested recursive read-only mode, but it is not supported by the runtime", m.Name)
		}
	}
	return nil
}
