//go:build linux

package kubelet

import (
	"testing"
	"testing/synctest"
	"time"

	v1 "k8s.io/api/core/v1"
	nodev1 "k8s.io/api/node/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestWhatAPodWouldSilentlyNotGetIsRefusedByAnEvent(t *testing.T) {
	no, gvisor, unknown, enabled := false, "gvisor", "unknown", v1.RecursiveReadOnlyEnabled
	for name, c := range map[string]struct {
		change func(*v1.Pod)
		event  string
	}{
		"a user namespace": {func(p *v1.Pod) { p.Spec.HostUsers = &no },
			"FailedCreatePodSandBox: Failed to create pod sandbox: minato does not support user namespaces"},
		"devices": {func(p *v1.Pod) { p.Spec.ResourceClaims = []v1.PodResourceClaim{{Name: "gpu"}} },
			"FailedCreatePodSandBox: Failed to create pod sandbox: minato does not support devices"},
		"another runtime": {func(p *v1.Pod) { p.Spec.RuntimeClassName = &gvisor },
			`FailedCreatePodSandBox: Failed to create pod sandbox: RuntimeClass "gvisor" needs handler "runsc", but minato supports only runc`},
		"a runtime of no class": {func(p *v1.Pod) { p.Spec.RuntimeClassName = &unknown },
			`FailedCreatePodSandBox: Failed to create pod sandbox: RuntimeClass "unknown" not found`},
		"a block device": {func(p *v1.Pod) { p.Spec.Containers[0].VolumeDevices = []v1.VolumeDevice{{Name: "disk"}} },
			`Failed: Error: volumeDevice "disk": minato has no block volumes`},
		"recursive read-only": {func(p *v1.Pod) {
			p.Spec.Containers[0].VolumeMounts = []v1.VolumeMount{{Name: "v", ReadOnly: true, RecursiveReadOnly: &enabled}}
		}, `Failed: Error: volume "v" requested recursive read-only mode, but it is not supported by the runtime`},
		"a volume of a driver": {withSource(
			v1.VolumeSource{CSI: &v1.CSIVolumeSource{Driver: "x"}}),
			`FailedMount: MountVolume.SetUp failed for volume "v" : csi: minato has no volumes of this kind; use persistentVolumeClaim, emptyDir, hostPath, configMap, secret, downwardAPI, projected or image`},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pod := simple(v1.RestartPolicyAlways)
				c.change(pod)
				b := newBench(t, pod, 1)
				class := &nodev1.RuntimeClass{ObjectMeta: metav1.ObjectMeta{Name: gvisor}, Handler: "runsc"}
				if _, err := b.client.NodeV1().RuntimeClasses().Create(t.Context(), class, metav1.CreateOptions{}); err != nil {
					t.Fatal(err)
				}
				b.start()
				defer b.stop()
				b.within(10*time.Second, "refused", func() bool { return b.events.count(c.event) > 0 })
				if s := b.pod().Status; s.Phase != v1.PodPending {
					t.Errorf("status %+v", s)
				}
				b.delete(30)
				b.within(10*time.Second, "gone", b.gone)
			})
		})
	}
}

func withSource(source v1.VolumeSource) func(*v1.Pod) {
	return func(p *v1.Pod) { p.Spec.Volumes = []v1.Volume{{Name: "v", VolumeSource: source}} }
}
