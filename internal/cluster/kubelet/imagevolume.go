//go:build linux

package kubelet

import (
	"context"
	"fmt"
	"slices"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/version"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// The first containerd versions that can mount an image as a volume, and a subPath of such a volume. Earlier versions
// ignore the request.
var (
	minImageVolumeVersion  = version.MajorMinor(2, 1)
	minImageSubPathVersion = version.MajorMinor(2, 2)
)

// requiredImages returns the container's own image and the images of all its pod's image volumes.
func requiredImages(pod *v1.Pod, c *v1.Container) []string {
	images := []string{c.Image}
	for _, v := range pod.Spec.Volumes {
		if v.Image != nil {
			images = append(images, v.Image.Reference)
		}
	}
	return images
}

// pullImageVolumes pulls the images that a container mounts as volumes. It returns their image IDs, keyed by volume
// name.
func (s *containerStarter) pullImageVolumes(ctx context.Context, pod *v1.Pod, c *v1.Container,
	sandbox *cri.PodSandboxConfig) (map[string]string, error) {
	ids := make(map[string]string)
	for _, v := range pod.Spec.Volumes {
		isThisVolume := func(m v1.VolumeMount) bool { return m.Name == v.Name }
		if v.Image == nil || !slices.ContainsFunc(c.VolumeMounts, isThisVolume) {
			continue
		}

		// ensureImage takes a container. Pass a copy of c with the volume's image, so that the Events name c.
		standIn := *c
		standIn.Image = v.Image.Reference
		standIn.ImagePullPolicy = v.Image.PullPolicy
		id, err := s.images.ensureImage(ctx, pod, &standIn, sandbox)
		if err != nil {
			return nil, err
		}
		ids[v.Name] = id
	}
	return ids, nil
}

// checkImageVolumeSupport returns an error if the installed containerd is too old to mount the container's image
// volumes.
func (r *nodeRuntime) checkImageVolumeSupport(ctx context.Context, c *v1.Container, images map[string]string) error {
	minVersion := minImageVolumeVersion
	feature := "volumes that are images"
	for _, m := range c.VolumeMounts {
		if images[m.Name] != "" && (m.SubPath != "" || m.SubPathExpr != "") {
			minVersion = minImageSubPathVersion
			feature = "subPaths of images"
		}
	}

	response, err := r.Version(ctx, "")
	if err != nil {
		return err
	}

	installed, err := version.ParseGeneric(response.RuntimeVersion)
	if err != nil {
		return fmt.Errorf("read the version of containerd: %w", err)
	}
	if installed.LessThan(minVersion) {
		return fmt.Errorf("%s need containerd %s or later, and %s is installed", feature, minVersion, response.RuntimeVersion)
	}
	return nil
}
