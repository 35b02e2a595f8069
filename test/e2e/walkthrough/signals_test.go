//go:build linux

package walkthrough

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"minato/test/kit/netnstest"
	"minato/test/kit/testenv"
	"minato/test/kit/world"
)

// signalTime is how long a command may take to end after a signal.
const signalTime = time.Minute

// output collects what a command prints.
type output struct {
	until   *regexp.Regexp
	reached chan struct{} // closed once the text matches until

	mu   sync.Mutex
	text strings.Builder
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	before := o.until.MatchString(o.text.String())
	o.text.Write(p)
	if !before && o.until.MatchString(o.text.String()) {
		close(o.reached)
	}
	return len(p), nil
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// signalled runs a command without a terminal, sends it a signal once its output matches a pattern, and says how it
// ended.
func signalled(t *testing.T, w *world.World, argv []string, until string, signal syscall.Signal) string {
	t.Helper()
	out := output{until: regexp.MustCompile(until), reached: make(chan struct{})}
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+w.Kubeconfig(), "KUBE_EDITOR=sh -c 'sleep 1000'")
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.WaitDelay = time.Second   // what a command leaves running may hold its output
	stdin, err := cmd.StdinPipe() // open, as that of a script
	if err != nil {
		t.Fatal(err)
	}
	defer stdin.Close()
	if err := netnstest.Start(w.Host, cmd); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = cmd.Wait() // its state is looked at below
	}()
	defer func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		<-ended
	}()
	select {
	case <-out.reached:
	case <-time.After(podTime):
		t.Fatalf("%s has not printed %q but\n%s", strings.Join(argv, " "), until, &out)
	}
	if err := cmd.Process.Signal(signal); err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(argv, " "), err, &out)
	}
	select {
	case <-ended:
		return cmd.ProcessState.String()
	case <-time.After(signalTime):
		return "still running"
	}
}

// Whatever runs on ends with the signals that end programs, and in the same way as with the machine's own kubectl.
func TestSignalsEndEveryCommand(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	w := world.Start(t, world.Config{Images: []string{"busybox"}, Up: []string{"--nodes", "1"}})
	file := filepath.Join(t.TempDir(), "objects.yaml")
	if err := os.WriteFile(file, []byte(signalObjects), 0o600); err != nil {
		t.Fatal(err)
	}
	endless := filepath.Join(t.TempDir(), "endless") // takes no space here, and hours to copy
	if err := errors.Join(os.WriteFile(endless, nil, 0o600), os.Truncate(endless, 1<<42)); err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "apply", "-f", file)
	w.Kubectl(t, "wait", "--for=condition=Ready", "pod/ticker", "--timeout=60s")
	const caught = "exit status 1" // by verbs that end a watch in an orderly way, once they watch
	n := 0
	for _, c := range []struct{ line, until, caught string }{
		{"proxy --port=0", "Starting to serve", ""},
		{"port-forward pod/ticker :80", "Forwarding from", "exit status 0"},
		{"attach ticker", "tick", ""},
		{"exec ticker -- sh -c 'echo begun; sleep 1000'", "begun", ""},
		{"exec -i ticker -- sh -c 'echo begun; cat'", "begun", ""},
		{"logs -f ticker", "tick", caught},
		{"get pods -w", "ticker", caught},
		{"wait --for=delete pod/ticker --timeout=5m -v=6", "watch=true", caught},
		{"rollout status deployment/stuck", "Waiting for", caught},
		{"delete pod held", "deleted", caught},
		{"cp " + endless + " ticker:/tmp/endless -v=8", "exec", ""},
		{"edit pod ticker -v=6", "200 OK", ""},
		{"run UNIQUE --image=busybox --restart=Never -i -- sh -c 'while :; do echo tick; sleep 0.1; done'", "tick", ""},
		{"debug ticker --image=busybox -i -- sh -c 'while :; do echo tick; sleep 0.1; done'", "tick", ""},
		{"drain node1 --ignore-daemonsets --force", "will retry", ""},
	} {
		for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM} {
			for name, kubectl := range w.Kubectls() {
				n++
				line := strings.ReplaceAll(c.line, "UNIQUE", fmt.Sprint("run-", n))
				if how := signalled(t, w, append(kubectl, words(line)...), c.until, signal); how != "signal: "+signal.String() &&
					how != c.caught {
					t.Errorf("%s %s after %v: %s", name, line, signal, how)
				}
			}
		}
	}
}

// Verbs that only look are ended by the signal itself, and those that clean up say by their exit status that they were.
func TestSignalsEndEveryVerb(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	ends := func(t *testing.T, line, until string, cleansUp bool) {
		for signal, status := range map[syscall.Signal]string{syscall.SIGINT: "exit status 130",
			syscall.SIGTERM: "exit status 143"} {
			argv := append([]string{w.Minato, "--name", w.Name, "--state-dir", w.StateDir}, words(line)...)
			want := "signal: " + signal.String()
			if how := signalled(t, w, argv, until, signal); how != want && (!cleansUp || how != status) {
				t.Errorf("%s after %v: %s", line, signal, how)
			}
		}
	}
	ends(t, "dashboard --url", "http://", false)
	ends(t, "flows --watch", "SERVICE", false)
	ends(t, "status -v --watch", "nftables", false)
	ends(t, "node exec node1 -- sh -c 'echo begun; exec sleep 1000'", "begun", false)
	t.Run("tutorial", withIPv4(func(t *testing.T) { ends(t, "tutorial 1 --yes", "kubectl", true) }))
}

// The systemd unit relies on the exit status after SIGTERM.
func TestCtrlCTakesAClusterInTheForegroundDownAndSIGTERMLeavesItsNodes(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	w.Must(t, w.Minato, "down", "--name", w.Name, "--state-dir", w.StateDir)
	for _, c := range []struct {
		signal syscall.Signal
		status string
		stays  bool
	}{{syscall.SIGTERM, "exit status 143", true}, {syscall.SIGINT, "exit status 130", false}} {
		how := signalled(t, w, []string{w.Minato, "up", "--name", w.Name, "--state-dir", w.StateDir}, "ready in", c.signal)
		_, err := os.Stat("/run/netns/" + w.Name + "-node1")
		if how != c.status || (err == nil) != c.stays {
			t.Errorf("after %v: %s, and the node's namespace: %v", c.signal, how, err)
		}
	}
}

// words splits a line as a shell does, as far as these tests need it.
func words(line string) (all []string) {
	for _, w := range regexp.MustCompile(`'[^']*'|[^ ]+`).FindAllString(line, -1) {
		all = append(all, strings.Trim(w, "'"))
	}
	return all
}

const signalObjects = `---
apiVersion: v1
kind: Pod
metadata: {name: ticker, labels: {app: ticker}}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: main, image: busybox, command: [sh, -c, "while :; do echo tick; sleep 0.1; done"]}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: ticker}
spec: {minAvailable: 1, selector: {matchLabels: {app: ticker}}}
---
apiVersion: v1
kind: Pod
metadata: {name: held, finalizers: [example.com/hold]}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: main, image: busybox, command: [sleep, infinity]}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: stuck}
spec:
  selector: {matchLabels: {app: stuck}}
  template:
    metadata: {labels: {app: stuck}}
    spec: {containers: [{name: main, image: no-such-image, imagePullPolicy: Never}]}
`
