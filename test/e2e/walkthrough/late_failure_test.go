//go:build linux

package walkthrough

import (
	"cmp"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"minato/test/kit/netnstest"
	"minato/test/kit/world"
)

// failedStart is a start that something prevents.
type failedStart struct {
	name  string
	spoil func(t *testing.T) // until the end of t
	line  string             // of shell; empty is `minato up --detach`
	says  string
}

// An instance that fails, also when much of it runs already, says why, ends with 1, and leaves nothing that runs.
func TestAFailedStartSaysWhyAndLeavesNothingRunning(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	if r := w.Verb("down"); r.Err != nil {
		t.Fatalf("%v\n%s", r.Err, r.Output())
	}
	damaged := func(pattern string) func(*testing.T) {
		return func(t *testing.T) { damage(t, filepath.Join(w.StateDir, pattern)) }
	}
	full := func(folder string) func(*testing.T) {
		return func(t *testing.T) { fill(t, filepath.Join(w.StateDir, folder)) }
	}
	taken := func(t *testing.T) { netnstest.ServeTCP(t, w.Host, "another program", "127.0.0.1:7443") }
	killed := filepath.Join(t.TempDir(), "containerd") // in place of the real one
	real, err := exec.LookPath("containerd")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(killed, []byte("#!/bin/sh\n[ $1 = --version ] && exec "+real+" $1\nkill -9 $$\n"),
		0o755); err != nil {
		t.Fatal(err)
	}
	for _, c := range []failedStart{
		{"the log of the store is damaged", damaged("etcd/data/member/wal/*.wal"), "", "the store is damaged"},
		{"the database of the store is damaged", damaged("etcd/data/member/snap/db"), "", "the store is damaged"},
		{"the database of containerd is damaged", damaged("containerd/root/io.containerd.metadata.v1.bolt/meta.db"), "",
			"if its database is damaged, remove"},
		{"the disk of the store is full", full("etcd"), "", "free some space there"},
		{"the disk of the certificates is full", full("pki"), "", "no space left on device; free some space there"},
		{"containerd is killed", nil, "PATH=" + filepath.Dir(killed) + ":$PATH minato up --detach",
			"containerd ended: signal: killed"},
		{"the port of the API is taken", taken, "minato up --detach --api-port 7443",
			"address already in use; choose a free --api-port"},
		{"the kubeconfig cannot be written", nil, "minato up --detach --kubeconfig /proc/none/config", "/proc/none"},
	} {
		t.Run(strings.ReplaceAll(c.name, " ", "_"), func(t *testing.T) {
			if c.spoil != nil {
				c.spoil(t)
			}
			r := w.Shell("/", cmp.Or(c.line, "minato up --detach"))
			if r.Code() != 1 || !strings.Contains(r.Stderr, "\nminato: ") || !strings.Contains(r.Stderr, c.says) {
				t.Errorf("%v, want exit status 1 and %q in\n%s", r.Err, c.says, r.Output())
			}
			if left := w.Running(t); left != "" {
				t.Errorf("these run still:\n%s", left)
			}
		})
	}
	startsAgain(t, w)
}

// damage cuts off the end of a file until the test ends. Of several files it is the last one.
func damage(t *testing.T, pattern string) {
	files, err := filepath.Glob(pattern)
	if err != nil || len(files) == 0 {
		t.Fatalf("no file %s: %v", pattern, err)
	}
	file := files[len(files)-1]
	whole, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(file, 2000); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.WriteFile(file, whole, 0o600); err != nil {
			t.Error(err)
		}
	})
}

// fill puts a disk without any room in the place of a folder until the test ends.
func fill(t *testing.T, folder string) {
	if err := unix.Mount("full", folder, "tmpfs", 0, "size=4k"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(folder, 0); err != nil && !errors.Is(err, unix.EINVAL) { // `minato` has unmounted it
			t.Error(err)
		}
	})
	if err := os.WriteFile(filepath.Join(folder, "filler"), make([]byte, 4096), 0o600); err != nil {
		t.Fatal(err)
	}
}

func startsAgain(t *testing.T, w *world.World) {
	t.Helper()
	if r := w.Verb("up", "--detach", "--kubeconfig", w.UserKubeconfig()); r.Err != nil {
		t.Errorf("afterwards it does not start: %v\n%s", r.Err, r.Output())
	}
}

// A start can be interrupted at any moment, and leaves nothing that runs.
// The test runs alone, because its signal has to arrive before the start ends.
func TestAStartThatIsInterruptedLeavesNothingRunning(t *testing.T) {
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	if r := w.Verb("down"); r.Err != nil {
		t.Fatalf("%v\n%s", r.Err, r.Output())
	}
	minato := []string{w.Minato, "--name", w.Name, "--state-dir", w.StateDir, "up"}
	for _, moment := range []string{"minato: instance", "  network ready  ", "  containerd ready  "} {
		for _, c := range []struct {
			argv   []string
			signal syscall.Signal
			want   string
		}{
			{append(minato, "--detach"), syscall.SIGINT, "exit status 130"},
			{append(minato, "--log-level=error"), syscall.SIGTERM, "exit status 143"},
		} {
			if how := signalled(t, w, c.argv, moment, c.signal); how != c.want {
				t.Errorf("%v at %q: %s, want %s", c.signal, moment, how, c.want)
			}
			if left := w.Running(t); left != "" {
				t.Errorf("%v at %q: these run still:\n%s", c.signal, moment, left)
			}
		}
	}
	startsAgain(t, w)
}

// The test runs alone, because its signal has to arrive before the start ends.
func TestAReplacementGoesBackAfterAFailureButNotAfterAnInterrupt(t *testing.T) {
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	replace := []string{w.Minato, "--name", w.Name, "--state-dir", w.StateDir, "up", "--replace", "--detach"}
	const said = "the previous binary runs the cluster again"
	if r := w.Verb("up", "--replace", "--detach", "--kubeconfig", "/proc/none/config"); r.Code() != 1 ||
		!strings.Contains(r.Stderr, said) {
		t.Errorf("%v, want exit status 1 and %q in\n%s", r.Err, said, r.Output())
	}
	w.Kubectl(t, "get", "nodes")
	if how := signalled(t, w, replace, "old process stopped  ", syscall.SIGINT); how != "exit status 130" {
		t.Errorf("interrupted after the other process has ended: %s", how)
	}
	startsAgain(t, w)
}

func TestAProcessIsNotReplacedWhileItsSuccessorCouldNotStart(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	netnstest.Run(t, w.Host, "ip", "link", "add", "vpn", "type", "veth", "peer", "name", "far")
	netnstest.Run(t, w.Host, "ip", "link", "set", "vpn", "up")
	netnstest.Run(t, w.Host, "ip", "address", "add", world.Default().Node(9), "dev", "vpn")
	if r := w.Verb("up", "--replace", "--detach"); r.Code() != 1 ||
		!strings.Contains(r.Stderr, "; the running process continues") {
		t.Errorf("%v\n%s", r.Err, r.Output())
	}
	w.Kubectl(t, "get", "nodes")
	netnstest.Run(t, w.Host, "ip", "link", "delete", "vpn")
}

// A script that starts an instance may have locks and pipes on other descriptors than the standard ones.
func TestTheDescriptorsOfTheCaller(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes", "1"}})
	file := filepath.Join(t.TempDir(), "file")
	for name, line := range map[string]string{
		"TheInstanceKeepsNone": "exec 9>$file && flock 9 && minato up --detach && exec 9>&- && flock --nonblock $file true",
		"TheConfigurationIsReadFromOne": "minato up --detach --config <(echo registry-port: 5001) && " +
			"curl -sSf localhost:5001/v2/",
	} {
		t.Run(name, func(t *testing.T) {
			if r := w.Shell("/", "file="+file+" && minato down && "+line); r.Err != nil {
				t.Errorf("%v\n%s", r.Err, r.Output())
			}
		})
	}
}
