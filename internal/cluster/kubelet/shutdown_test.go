//go:build linux

package kubelet

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	v1 "k8s.io/api/core/v1"
)

func TestAShutdownHonoursHookAndGraceWithoutAKubelet(t *testing.T) {
	const late = "the preStop hook of container a did not end within "
	for name, c := range map[string]struct {
		needs, want      time.Duration // in seconds; the hook takes 5, and the grace period is 50
		limit            float64       // in seconds
		unsaved, adopted bool
		warning          string // a pattern for the only one
	}{
		"the pod ends by itself":      {needs: 4, limit: 999, want: 9},
		"the pod ignores the signal":  {needs: 999, limit: 999, want: 50},
		"the limit is shorter":        {needs: 999, limit: 10, want: 10},
		"the limit ends the hook":     {needs: 999, limit: 3, want: 5, warning: late + "3s"},
		"a limit below one second":    {needs: 999, limit: 0.5, want: 3, warning: late + "1s"},
		"an older minato ran the pod": {needs: 999, limit: 999, want: 30, unsaved: true, warning: "using the default .*"},
		"such a pod was adopted":      {needs: 999, limit: 999, want: 50, unsaved: true, adopted: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pod := simple(v1.RestartPolicyAlways)
				pod.Spec.TerminationGracePeriodSeconds = new(int64(50))
				pod.Spec.Containers[0].Lifecycle = &v1.Lifecycle{PreStop: &v1.LifecycleHandler{Sleep: &v1.SleepAction{Seconds: 5}}}
				b := newBench(t, pod, 1)
				b.runtime.StopDelay = c.needs * time.Second
				b.start()
				b.within(time.Second, "running", b.running)
				if c.unsaved {
					if err := os.Remove(filepath.Join(b.k.pods.deps.volumes.PodDir(pod.UID), stopSpecFile)); err != nil {
						t.Error(err)
					}
				}
				if c.adopted {
					b.rebirth()
					synctest.Wait()
				}
				b.stop()
				var warnings []string
				pods, err := Shutdown{NodeName: "node1", StateDir: b.cfg.StateDir, Runtime: b.runtime,
					MaxGracePeriod: time.Duration(c.limit * float64(time.Second)),
					Warn:           func(_, message string) { warnings = append(warnings, message) }}.RunningPods(t.Context())
				if err != nil || len(pods) != 1 {
					t.Fatal(pods, err)
				}
				start := time.Now()
				if err := pods[0].Stop(t.Context()); err != nil || b.runtime.IsRunning("a") {
					t.Fatalf("the container has not stopped: %v", err)
				}
				if took := time.Since(start); took != c.want*time.Second {
					t.Errorf("took %v, want %ds", took, c.want)
				}
				var want []string
				if c.warning != "" {
					want = []string{c.warning}
				}
				matches := func(got, pattern string) bool { return regexp.MustCompile("^" + pattern + "$").MatchString(got) }
				if !slices.EqualFunc(warnings, want, matches) {
					t.Errorf("got the warnings %q, want %q", warnings, want)
				}
			})
		})
	}
}

func TestAHeldKubeletNeitherRestartsNorReportsUntilTheLastHoldEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, simple(v1.RestartPolicyAlways), 1)
		b.start()
		defer b.stop()
		b.within(time.Second, "running", b.restartedTo(0))
		for _, d := range []time.Duration{time.Minute, time.Hour} {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			b.k.PauseSync(ctx)
		}
		b.runtime.ExitContainer("a", 0)
		synctest.Sleep(time.Hour - time.Second)
		if b.runtime.IsRunning("a") || !b.restartedTo(0)() {
			t.Errorf("the kubelet has acted: %+v", b.pod().Status)
		}
		b.within(2*time.Second, "restarted", b.restartedTo(1))
	})
}
