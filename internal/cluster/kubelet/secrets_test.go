//go:build linux

package kubelet

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/sys/mountinfo"
	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	volumeutil "k8s.io/kubernetes/pkg/volume/util"

	"minato/internal/cluster/mounts"
	"minato/test/kit/testenv"
)

// secretBench has a pod with the Secret "key" in the volume "secret", which its container also mounts by a subPath, and
// volumes of the other kinds.
func secretBench(t *testing.T, policy v1.RestartPolicy) (b *bench, volumes string) {
	t.Helper()
	testenv.RequirePrivileges(t)
	pod, mode := simple(policy), new(int32(0o644))
	for name, source := range map[string]v1.VolumeSource{
		"secret":    {Secret: &v1.SecretVolumeSource{SecretName: "key", DefaultMode: mode}},
		"projected": {Projected: &v1.ProjectedVolumeSource{DefaultMode: mode}},
		"downward":  {DownwardAPI: &v1.DownwardAPIVolumeSource{DefaultMode: mode}},
		"config":    {ConfigMap: &v1.ConfigMapVolumeSource{DefaultMode: mode, Optional: new(true)}},
		"empty":     {EmptyDir: &v1.EmptyDirVolumeSource{}},
	} {
		pod.Spec.Volumes = append(pod.Spec.Volumes, v1.Volume{Name: name, VolumeSource: source})
	}
	pod.Spec.Containers[0].VolumeMounts = []v1.VolumeMount{{Name: "secret", MountPath: "/word", SubPath: "word"}}
	b = newBench(t, pod, 1)
	if err := b.client.Tracker().Add(secret("open")); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		b.stop()
		if err := RemoveStateDir(b.cfg.StateDir); err != nil {
			t.Error(err)
		}
	})
	b.start()
	b.within(time.Second, "running", b.running)
	return b, filepath.Join(b.k.pods.deps.volumes.PodDir(pod.UID), "volumes")
}

func secret(word string) *v1.Secret {
	return &v1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: "key"},
		Data: map[string][]byte{"word": []byte(word)}}
}

func hasTmpfs(t *testing.T, dir string) bool {
	t.Helper()
	found, err := mountinfo.GetMounts(mountinfo.SingleEntryFilter(dir))
	if err != nil {
		t.Fatal(err)
	}
	return len(found) == 1 && found[0].FSType == "tmpfs"
}

func (b *bench) wantFile(path, want string) {
	b.t.Helper()
	if got, err := os.ReadFile(path); string(got) != want {
		b.t.Errorf("%s has %q, want %q: %v", path, got, want, err)
	}
}

// unmountAll does to the volumes what a reboot does, and checks that the Secret is not on the disk.
func (b *bench) unmountAll(volumes string) {
	b.t.Helper()
	b.stop()
	if err := mounts.UnmountBelow(b.cfg.StateDir); err != nil {
		b.t.Fatal(err)
	}
	if left := readDirNames(filepath.Join(volumes, "secret"), b.cfg.Log); len(left) > 0 {
		b.t.Errorf("on the disk: %q", left)
	}
}

func TestSecretsAreInMemoryAndComeBackAfterAReboot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, volumes := secretBench(t, v1.RestartPolicyAlways)
		for name, want := range map[string]bool{"secret": true, "projected": true, "downward": true, "config": false} {
			if got := hasTmpfs(t, filepath.Join(volumes, name)); got != want {
				t.Errorf("volume %s is a tmpfs: %v, want %v", name, got, want)
			}
		}
		b.unmountAll(volumes)
		b.reboot(0)
		b.within(5*time.Second, "restarted", b.restartedTo(1))
		config, _ := b.runtime.ContainerConfig("a")
		b.wantFile(config.Mounts[0].HostPath, "open")
		b.unmountAll(volumes)
	})
}

func TestSecretsAreNotSwappedOutIfTheKernelCanPreventIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, volumes := secretBench(t, v1.RestartPolicyAlways)
		control := t.TempDir()
		want := syscall.Mount("tmpfs", control, "tmpfs", 0, "noswap") == nil
		if want {
			defer syscall.Unmount(control, 0)
		}
		found, err := mountinfo.GetMounts(mountinfo.SingleEntryFilter(filepath.Join(volumes, "secret")))
		if err != nil || len(found) != 1 || strings.Contains(found[0].VFSOptions, "noswap") != want {
			t.Errorf("the kernel takes noswap: %v; the mounts of the Secret: %+v, %v", want, found, err)
		}
	})
}

func TestASecretThatAnEarlierReleaseLeftOnTheDiskIsUpdated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, volumes := secretBench(t, v1.RestartPolicyAlways)
		dir := filepath.Join(volumes, "secret")
		b.unmountAll(volumes)
		writer, err := volumeutil.NewAtomicWriter(dir, "an earlier version")
		if err != nil {
			t.Fatal(err)
		}
		err = writer.Write(map[string]volumeutil.FileProjection{"word": {Data: []byte("open"), Mode: 0o644}}, nil)
		if err != nil {
			t.Fatal(err)
		}
		inContainer, err := os.OpenRoot(dir) // like a bind mount, it does not see what is mounted later
		if err != nil {
			t.Fatal(err)
		}
		defer inContainer.Close()
		if _, err := b.client.CoreV1().Secrets("ns").Update(t.Context(), secret("new"), metav1.UpdateOptions{}); err != nil {
			t.Fatal(err)
		}
		b.rebirth()
		synctest.Wait()
		if got, err := inContainer.ReadFile("word"); string(got) != "new" {
			t.Errorf("the running container reads %q: %v", got, err)
		}
		b.runtime.ExitContainer("a", 1)
		b.within(5*time.Second, "restarted", b.restartedTo(1))
		config, _ := b.runtime.ContainerConfig("a")
		b.wantFile(config.Mounts[0].HostPath, "new")
	})
}

func TestAPodThatHasEndedLosesItsVolumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, volumes := secretBench(t, v1.RestartPolicyNever)
		b.runtime.ExitContainer("a", 0)
		b.within(5*time.Second, "succeeded", func() bool { return b.pod().Status.Phase == v1.PodSucceeded })
		synctest.Wait()
		if left := readDirNames(volumes, b.cfg.Log); len(left) > 0 {
			t.Errorf("left: %q", left)
		}
	})
}

func TestVolumesAreUnmountedInAStateFolderBehindASymbolicLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, volumes := secretBench(t, v1.RestartPolicyAlways)
		b.stop()
		link, dir := filepath.Join(t.TempDir(), "link"), filepath.Join(volumes, "secret")
		if err := os.Symlink(b.cfg.StateDir, link); err != nil || !hasTmpfs(t, dir) {
			t.Fatalf("no tmpfs to remove: %v", err)
		}
		if err := mounts.UnmountBelow(link); err != nil || hasTmpfs(t, dir) {
			t.Errorf("still mounted: %v", err)
		}
	})
}
