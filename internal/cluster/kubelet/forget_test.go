//go:build linux

package kubelet

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	v1 "k8s.io/api/core/v1"
)

func TestFailedPullsAreForgottenWithTheirPod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pod := simple(v1.RestartPolicyAlways)
		pod.Spec.Containers[0].Image = "nowhere"
		b := newBench(t, pod, 1)
		b.start()
		defer b.stop()
		puller, key := b.k.pods.deps.starter.images, pullKey(pod, "nowhere")
		b.within(time.Second, "in back-off", func() bool { return puller.getLastFailure(key).message != "" })
		b.delete(5)
		b.within(10*time.Second, "gone", b.gone)
		synctest.Wait()
		if len(puller.lastFailure) > 0 || puller.backOff.Get(key) != 0 {
			t.Errorf("still known: %v, with a back-off of %v", puller.lastFailure, puller.backOff.Get(key))
		}
	})
}

func TestTheProbesOfAContainerEndWhenTheRuntimeNoLongerHasIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, simple(v1.RestartPolicyAlways), 1)
		b.start()
		defer b.stop()
		b.within(time.Second, "running", b.running)
		// A container that comes and goes between two lists is noticed only by the periodic sync.
		synctest.Sleep(defaultRelistInterval)

		containers, err := b.runtime.ListContainers(t.Context(), nil)
		if err != nil {
			t.Fatal(err)
		}
		b.runtime.ExitContainer("a", 1)
		if err := b.runtime.RemoveContainer(t.Context(), containers[0].Id); err != nil {
			t.Fatal(err)
		}
		b.within(5*time.Second, "running again", func() bool { return b.runtime.IsRunning("a") })
		if _, watched := b.k.pods.deps.probeMonitor.State(containers[0].Id); watched {
			t.Error("the removed container is still probed")
		}
	})
}

// `minato down` removes all containers, and leaves their logs.
func TestLogsOfContainersThatTheRuntimeNoLongerHasAreRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, simple(v1.RestartPolicyAlways), 1)
		dir := filepath.Join(b.k.pods.deps.runtime.logDir(b.id), "a")
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"1.log", "9.log", "9.log.20260101-000000", "10.log"} {
			if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		b.start()
		defer b.stop()
		b.within(time.Second, "running", b.restartedTo(11))
		if left := readDirNames(dir, b.cfg.Log); !slices.Equal(left, []string{"10.log"}) {
			t.Errorf("left: %q, want only the log of the previous instance", left)
		}
	})
}
