//go:build linux

package kubelet

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// reboot cuts the power, and starts again with a clock that is behind.
func (b *bench) reboot(behind time.Duration) {
	b.stop()
	b.runtime.SimulatePowerLoss()
	b.runtime.SetClockBack(behind)
	b.rebirth()
}

func TestPodsStartAfterPowerCutsThatSetTheClockBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pod := simple(v1.RestartPolicyAlways)
		pod.Spec.InitContainers = []v1.Container{{Name: "i", Image: "image"}}
		b := newBench(t, pod, 1)
		b.start()
		defer func() { b.stop() }()
		var want []string
		for boot := range int32(5) {
			if boot > 0 {
				b.reboot(time.Hour)
			}
			b.within(5*time.Second, "initializing", func() bool { return b.runtime.IsRunning("i") })
			b.runtime.ExitContainer("i", 0)
			b.within(5*time.Second, "running", b.restartedTo(boot))
			synctest.Sleep(time.Minute)
			if want = append(want, "i", "a"); !slices.Equal(b.runtime.StartedContainers(), want) || !b.runtime.IsRunning("a") {
				t.Fatalf("started %q, want %q; events %q", b.runtime.StartedContainers(), want, b.events.texts)
			}
		}
		if sandboxes, err := b.runtime.ListPodSandbox(t.Context(), nil); err != nil || len(sandboxes) != 2 {
			t.Errorf("%d sandboxes are left, want those of the last two containers: %v", len(sandboxes), err)
		}
	})
}

// A kubelet that orders by time leaves two stopped sandboxes, of which the second looks older.
func TestAPodThatIsStuckOnAReservedNameRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, simple(v1.RestartPolicyAlways), 1)
		b.start()
		defer func() { b.stop() }()
		b.within(time.Second, "running", b.running)
		b.reboot(0)
		b.within(5*time.Second, "restarted", b.restartedTo(1))
		b.stop()
		b.runtime.SimulatePowerLoss()
		b.runtime.Backdate(1, time.Hour)
		b.rebirth()
		b.within(5*time.Second, "restarted", b.restartedTo(2))
	})
}

func TestTheBackOffOfARestartIgnoresAnEndInTheFuture(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, simple(v1.RestartPolicyAlways), 1)
		b.start()
		defer b.stop()
		b.within(time.Second, "running", b.running)
		b.runtime.ExitContainer("a", 1)
		b.within(2*time.Second, "restarted", b.restartedTo(1))
		synctest.Wait()
		b.runtime.ExitContainer("a", 1)
		b.runtime.SetClockBack(5 * time.Minute)
		synctest.Sleep(9 * time.Second)
		if b.runtime.IsRunning("a") {
			t.Error("restarted without a back-off")
		}
		b.within(3*time.Second, "restarted", b.restartedTo(2))
	})
}

func TestAStartInTheFutureDelaysNeitherProbesNorTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pod := simple(v1.RestartPolicyAlways)
		pod.Spec.ActiveDeadlineSeconds = new(int64(60))
		pod.Spec.Containers[0].ReadinessProbe = &v1.Probe{InitialDelaySeconds: 10, PeriodSeconds: 1, TimeoutSeconds: 1,
			SuccessThreshold: 1, FailureThreshold: 1,
			ProbeHandler: v1.ProbeHandler{Exec: &v1.ExecAction{Command: []string{"true"}}}}
		b := newBench(t, pod, 1)
		b.start()
		defer func() { b.stop() }()
		b.within(time.Second, "running", b.running)
		b.stop()
		b.runtime.SetClockBack(time.Hour)
		pod, future := b.pod(), metav1.NewTime(time.Now().Add(time.Hour))
		pod.Status.StartTime = &future
		for i := range pod.Status.Conditions {
			pod.Status.Conditions[i].LastTransitionTime = future
		}
		if _, err := b.client.CoreV1().Pods(pod.Namespace).Update(t.Context(), pod, metav1.UpdateOptions{}); err != nil {
			t.Fatal(err)
		}
		b.rebirth()
		synctest.Sleep(11 * time.Second)
		if !b.pod().Status.ContainerStatuses[0].Ready {
			t.Error("not ready after the initial delay")
		}
		for _, c := range b.pod().Status.Conditions {
			if c.LastTransitionTime.After(time.Now()) {
				t.Errorf("condition %s has changed in the future, so minReadySeconds would not pass", c.Type)
			}
		}
		b.within(50*time.Second, "past its deadline", func() bool { return b.pod().Status.Reason == "DeadlineExceeded" })
	})
}

func TestRotationKeepsTheNewestLogWhenOlderOnesAreFromTheFuture(t *testing.T) {
	b := newBench(t, simple(v1.RestartPolicyAlways), 1)
	runtime := b.k.pods.deps.runtime
	file := filepath.Join(runtime.logDir(b.id), "a", "0.log")
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		t.Fatal(err)
	}
	for i := range maxLogFiles - 1 {
		if err := os.WriteFile(fmt.Sprintf("%s.29990101-00000%d", file, i), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(file, make([]byte, maxLogSize), 0o600); err != nil {
		t.Fatal(err)
	}
	c := &cri.Container{Labels: runtime.podLabels(b.id), Metadata: &cri.ContainerMetadata{Name: "a"}}
	if err := rotateLog(t.Context(), runtime, c); err != nil {
		t.Fatal(err)
	}
	rotated, _ := filepath.Glob(file + ".*")
	if fi, err := os.Stat(slices.Max(rotated)); err != nil || fi.Size() != maxLogSize || len(rotated) != maxLogFiles-1 {
		t.Errorf("the last of %q is not the log that was just rotated: %v", rotated, err)
	}
}
