//go:build linux

package kubelet

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	stats "k8s.io/kubelet/pkg/apis/stats/v1alpha1"
	"k8s.io/kubernetes/pkg/kubelet/eviction"
	"k8s.io/kubernetes/pkg/kubelet/lifecycle"
)

func TestAPodThatUsesTooMuchOfTheDiskIsEvicted(t *testing.T) {
	storage := func(quantity string) v1.ResourceList {
		return v1.ResourceList{v1.ResourceEphemeralStorage: resource.MustParse(quantity)}
	}
	size := resource.MustParse("1Mi")
	for name, c := range map[string]struct {
		limit         string // of the container
		others        string // of a second container; none without it
		size          *resource.Quantity
		file, written int // bytes in the volume and in the container's layer
		message       string
	}{
		"within all limits": {"4Mi", "", &size, 1 << 18, 1 << 20, ""},
		"without limits":    {"", "", nil, 8 << 20, 8 << 20, ""},
		"a volume":          {"", "", &size, 2 << 20, 0, `Usage of EmptyDir volume "v" exceeds the limit "1Mi". `},
		"a container": {"4Mi", "8Mi", nil, 0, 5 << 20,
			`Container a exceeded its local ephemeral storage limit "4Mi". `},
		"volume and container": {"4Mi", "", nil, 2 << 20, 3 << 20,
			"Pod ephemeral local storage usage exceeds the total limit of containers 4Mi. "},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pod := simple(v1.RestartPolicyAlways)
				pod.Spec.Volumes = []v1.Volume{{Name: "v",
					VolumeSource: v1.VolumeSource{EmptyDir: &v1.EmptyDirVolumeSource{SizeLimit: c.size}}}}
				if c.limit != "" {
					pod.Spec.Containers[0].Resources.Limits = storage(c.limit)
				}
				if c.others != "" {
					second := *pod.Spec.Containers[0].DeepCopy()
					second.Name, second.Resources.Limits = "b", storage(c.others)
					pod.Spec.Containers = append(pod.Spec.Containers, second)
				}
				b := newBench(t, pod, 1)
				b.runtime.StopDelay, b.runtime.WritableLayerBytes = time.Hour, uint64(c.written)
				newDisk(t, func() bool { return false }, b)
				b.start()
				defer b.stop()
				b.within(time.Second, "running", b.running)
				file := filepath.Join(b.k.pods.deps.volumes.Path(b.pod(), &pod.Spec.Volumes[0]), "file")
				if err := os.WriteFile(file, make([]byte, c.file), 0o600); err != nil {
					t.Fatal(err)
				}
				if c.message == "" {
					synctest.Sleep(5 * storageCheckInterval)
					if !b.running() {
						t.Errorf("status %+v", b.pod().Status)
					}
					return
				}
				b.within(storageCheckInterval+5*time.Second, "evicted", func() bool { return b.pod().Status.Phase == v1.PodFailed })
				if s := b.pod().Status; s.Reason != "Evicted" || s.Message != c.message {
					t.Errorf("status %+v", s)
				}
				if b.events.count("Evicted: "+c.message) != 1 {
					t.Errorf("events %q", b.events.texts)
				}
			})
		})
	}
}

// disk is one that all nodes of a test share, with an evictor.
type disk struct {
	evictor *Evictor
	full    func() bool
	images  atomic.Int32 // how often unused images were removed
}

func (d *disk) DeleteUnusedImages(context.Context) error {
	d.images.Add(1)
	return nil
}

// newDisk gives nodes a disk, whose evictor runs until the test ends. One more node shares it, which cannot
// reach the API and so never registers.
func newDisk(t *testing.T, full func() bool, nodes ...*bench) *disk {
	t.Helper()
	d := &disk{full: full}
	var err error
	d.evictor, err = newEvictor(func() *stats.FsStats {
		all, free := uint64(100), uint64(90)
		if d.full() {
			free = 5
		}
		return &stats.FsStats{Time: metav1.Now(), CapacityBytes: &all, AvailableBytes: &free, Inodes: &all, InodesFree: &all}
	}, d, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	cutOff := newBench(t, simple(v1.RestartPolicyAlways), 0)
	for _, b := range append(nodes, cutOff) {
		b.cfg.Evictor = d.evictor
		b.build()
		if b != cutOff {
			close(b.k.node.registered)
			b.k.registerWithEvictor(t.Context())
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = d.evictor.Run(ctx) })
	t.Cleanup(func() {
		cancel()
		running.Wait()
		time.Sleep(time.Minute) // the manager ends when it next looks at the disk
	})
	return d
}

// removed reports whether the runtime has no container of a name.
func (b *bench) removed(name string) bool {
	config, _ := b.runtime.ContainerConfig(name)
	return config == nil
}

func TestOfAllNodesThePodThatTakesMostOfAFullDiskIsEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		other := simple(v1.RestartPolicyAlways)
		other.Name, other.UID = "other", "other"
		small, large := newBench(t, simple(v1.RestartPolicyAlways), 1), newBench(t, other, 2)
		small.runtime.WritableLayerBytes, large.runtime.WritableLayerBytes = 1<<20, 50<<20
		var filled atomic.Bool
		d := newDisk(t, func() bool { return filled.Load() && !large.removed("a") }, small, large)
		for _, b := range []*bench{small, large} {
			b.start()
			defer b.stop()
			b.within(time.Second, "running", b.running)
		}
		file := filepath.Join(large.k.pods.deps.volumes.PodDir(other.UID), "file")
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		filled.Store(true)
		large.within(time.Minute, "evicted", func() bool { return large.pod().Status.Phase == v1.PodFailed })
		large.sync()
		synctest.Sleep(time.Minute)
		if s := large.pod().Status; s.Reason != eviction.Reason || disruptionCondition(&s) == nil ||
			!strings.HasPrefix(s.Message, "The node was low on resource: ephemeral-storage. Threshold quantity: ") {
			t.Errorf("status %+v", s)
		}
		if _, err := os.Stat(file); err == nil {
			t.Error("the pod's volumes are there still")
		}
		if !small.running() {
			t.Errorf("the small pod's status %+v", small.pod().Status)
		}
		if d.images.Load() == 0 {
			t.Error("images that nobody uses were not removed first")
		}
		admitted := func() bool { return d.evictor.Admit(t.Context(), &lifecycle.PodAdmitAttributes{Pod: other}).Admit }
		if !d.evictor.hasDiskPressure() || admitted() {
			t.Errorf("a minute later DiskPressure is %t, and a new pod is admitted: %t", d.evictor.hasDiskPressure(), admitted())
		}
		synctest.Sleep(pressureTransitionDelay)
		if d.evictor.hasDiskPressure() || !admitted() {
			t.Errorf("long after it DiskPressure is %t, and a new pod is admitted: %t", d.evictor.hasDiskPressure(), admitted())
		}
	})
}

func TestAPodThatHasEndedGivesItsSpaceBeforeOthersAreEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pod := simple(v1.RestartPolicyNever)
		pod.Name, pod.UID = "ended", "ended"
		ended, runs := newBench(t, pod, 1), newBench(t, simple(v1.RestartPolicyAlways), 2)
		var filled atomic.Bool
		newDisk(t, func() bool { return filled.Load() && !ended.removed("a") }, ended, runs)
		for _, b := range []*bench{ended, runs} {
			b.start()
			defer b.stop()
			b.within(time.Second, "running", b.running)
		}
		ended.exits("a", 0)
		ended.within(time.Minute, "succeeded", func() bool { return ended.pod().Status.Phase == v1.PodSucceeded })
		ended.sync()
		filled.Store(true)
		ended.within(time.Minute, "removed", func() bool { return ended.removed("a") })
		synctest.Sleep(2 * maxSyncInterval)
		if s := ended.pod().Status; s.Phase != v1.PodSucceeded || s.ContainerStatuses[0].State.Terminated == nil ||
			s.ContainerStatuses[0].State.Terminated.ExitCode != 0 {
			t.Errorf("its status became %+v", s)
		}
		if !runs.running() {
			t.Errorf("the other pod's status %+v", runs.pod().Status)
		}
	})
}
