//go:build linux

package kubelet

import (
	"testing"
	"testing/synctest"
	"time"

	v1 "k8s.io/api/core/v1"
)

// withImageVolume returns a pod that mounts a folder of an image.
func withImageVolume(image string) *v1.Pod {
	pod := simple(v1.RestartPolicyAlways)
	pod.Spec.Volumes = []v1.Volume{{Name: "site", VolumeSource: v1.VolumeSource{
		Image: &v1.ImageVolumeSource{Reference: image, PullPolicy: v1.PullIfNotPresent}}}}
	pod.Spec.Containers[0].VolumeMounts = []v1.VolumeMount{{Name: "site", MountPath: "/site", SubPath: "html"}}
	return pod
}

func TestAnImageIsMountedAsAReadOnlyVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, withImageVolume("files"), 1)
		b.runtime.RuntimeVersion = "v2.2.0"
		b.start()
		defer b.stop()
		b.within(10*time.Second, "waiting for the image of the volume", func() bool {
			return b.events.count(`Failed: Failed to pull image "files"`) > 0
		})
		b.images.Publish("files:latest")
		b.k.NotifyImagesLoaded([]string{"docker.io/library/files:latest"})
		b.within(time.Second, "running", b.running)
		config, _ := b.runtime.ContainerConfig("a")
		for _, m := range config.Mounts {
			if m.ContainerPath == "/site" {
				if m.GetImage().GetImage() != "files:latest" || m.ImageSubPath != "html" || m.HostPath != "" || !m.Readonly {
					t.Errorf("mount %v", m)
				}
				return
			}
		}
		t.Errorf("no mount of the image among %v", config.Mounts)
	})
}

func TestAnImageVolumeNeedsANewEnoughRuntime(t *testing.T) {
	for _, c := range []struct{ subPath, release, event string }{
		{"", "1.7.28", "Failed: Error: volumes that are images need containerd 2.1 or later, and 1.7.28 is installed"},
		{"html", "v2.1.5", "Failed: Error: subPaths of images need containerd 2.2 or later, and v2.1.5 is installed"},
		{"", "v2.1.5", "Started"},
	} {
		synctest.Test(t, func(t *testing.T) {
			pod := withImageVolume("image")
			pod.Spec.Containers[0].VolumeMounts[0].SubPath = c.subPath
			b := newBench(t, pod, 1)
			b.runtime.RuntimeVersion = c.release
			b.start()
			defer b.stop()
			b.within(10*time.Second, c.event, func() bool { return b.events.count(c.event) > 0 })
		})
	}
}
