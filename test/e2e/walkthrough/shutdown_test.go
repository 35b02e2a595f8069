//go:build linux

package walkthrough

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// However the cluster is taken down, its pods get their hooks and the time to save, and come back with the next start.
func TestDownLetsPodsSaveTheirData(t *testing.T) {
	t.Parallel()
	s := savingPods{world.Start(t, world.Config{Images: []string{"busybox"}, Up: []string{"--nodes", "2"}}), t.TempDir()}
	s.write(t, "pods.yaml", strings.ReplaceAll(s.read(t, "testdata/shutdown.yaml"), "OUT", s.out))
	s.w.Kubectl(t, "apply", "-f", filepath.Join(s.out, "pods.yaml"))
	const callService = "wget -qO- server"

	s.prepare(t, callService)
	t.Run("MinatoOutlivesPodsWithoutMemory", s.oomScores)
	wantText(t, s.verb(t, "down"), "stopping 2 pods, with up to 10m0s of grace")
	s.wantOrder(t, "down", "served saved sidecar")

	s.verb(t, "up", "--detach")
	s.prepare(t, callService)
	foreground := []string{s.w.Minato, "up", "--replace", "--name", s.w.Name, "--state-dir", s.w.StateDir}
	wantText(t, signalled(t, s.w, foreground, "ready in", syscall.SIGINT), "exit status 130")
	s.wantOrder(t, "Ctrl-C", "served saved sidecar")

	s.verb(t, "up", "--detach")
	s.prepare(t, "echo hook; exit 7")
	s.w.Kill(t)
	containerd := s.pid(t, "containerd/containerd.pid")
	poll.OKWithin(t, podTime, func() error {
		if err := syscall.Kill(containerd, syscall.SIGKILL); err != syscall.ESRCH {
			return fmt.Errorf("containerd has not ended: %v", err)
		}
		return nil
	})
	wantText(t, s.verb(t, "down"), "warning: pod default/saver", "exited with 7")
	s.wantOrder(t, "down after a crash", "hook saved sidecar")

	s.verb(t, "up", "--detach")
	s.prepare(t, "sleep 9999")
	down := []string{s.w.Minato, "down", "--name", s.w.Name}
	wantText(t, signalled(t, s.w, down, "waiting for 2 pods: default/saver, default/server", syscall.SIGINT),
		"exit status 130")
	out := s.verb(t, "down", "--grace", "1s")
	wantText(t, out, "stopping 2 pods, with up to 1s of grace", "did not end within 1s")
	if strings.Contains(out, ".go:") {
		t.Errorf("down prints the log of a library:\n%s", out)
	}
}

// savingPods are the pods of testdata/shutdown.yaml, with the folder that they write to.
type savingPods struct {
	w   *world.World
	out string
}

// prepare waits for new containers and their Service, and sets the command of the exec hook.
func (s savingPods) prepare(t *testing.T, hook string) {
	t.Helper()
	for _, started := range []string{"server", "sidecar", "saver"} {
		poll.OKWithin(t, podTime, func() error { return os.Remove(filepath.Join(s.out, started)) })
	}
	poll.OKWithin(t, podTime, func() error {
		if r := s.w.Verb("kubectl", "exec", "saver", "--", "timeout", "5", "wget", "-qO-", "server"); r.Err != nil {
			return errors.New(r.Output())
		}
		return nil
	})
	for name, text := range map[string]string{"hook": hook, "order": "", "requests": ""} {
		s.write(t, name, text)
	}
}

// oomScores expects -999 where the kernel allows it, and the inherited score elsewhere.
func (s savingPods) oomScores(t *testing.T) {
	want := "-999"
	if exec.Command("sh", "-c", "echo -999 >/proc/self/oom_score_adj").Run() != nil {
		want = s.read(t, "/proc/self/oom_score_adj")
		wantText(t, s.read(t, filepath.Join(s.w.StateDir, "minato.log")), "cannot lower the OOM score")
	}
	for _, file := range []string{"lock", "containerd/containerd.pid"} {
		if got := s.read(t, fmt.Sprintf("/proc/%d/oom_score_adj", s.pid(t, file))); got != want {
			t.Errorf("the process of %s has the score %s, want %s", file, got, want)
		}
	}
	wantText(t, s.w.Kubectl(t, "exec", "server", "--", "cat", "/proc/1/oom_score_adj", "/proc/self/oom_score_adj"),
		"1000\n1000")
}

func (s savingPods) wantOrder(t *testing.T, after, want string) {
	t.Helper()
	if got := strings.ReplaceAll(s.read(t, filepath.Join(s.out, "order")), "\n", " "); got != want {
		t.Fatalf("after %s, the pod has written %q, want %q", after, got, want)
	}
}

func (s savingPods) verb(t *testing.T, args ...string) string {
	t.Helper()
	r := s.w.Verb(args...)
	if r.Err != nil {
		t.Fatalf("%s: %v\n%s", args, r.Err, r.Output())
	}
	return r.Output()
}

// pid reads a file of the instance's run folder.
func (s savingPods) pid(t *testing.T, file string) int {
	t.Helper()
	pid, err := strconv.Atoi(s.read(t, filepath.Join("/run/minato", s.w.Name, file)))
	if err != nil {
		t.Fatal(err)
	}
	return pid
}

func (savingPods) read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(text))
}

func (s savingPods) write(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(s.out, name), []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}
