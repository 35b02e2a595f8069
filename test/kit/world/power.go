//go:build linux

package world

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/test/kit/netnstest"
	"minato/test/kit/testenv"
)

// The ioctl that stops a file system at once, and its flag to write neither data nor the journal (linux/ext4.h).
const (
	ext4Shutdown = 0x8004587d
	ext4NoFlush  = 2
)

// loopMajor is the major number of loop devices.
const loopMajor = 7

// Machine is a World whose state folder is on a disk of its own, a loop device with ext4, and whose power can be cut.
type Machine struct {
	*World
	image, mountPoint string
}

// NewMachine returns a machine on which no instance has run yet. It ends with the test.
func NewMachine(t testing.TB) *Machine {
	t.Helper()
	testenv.RequirePrivileges(t)
	minato := testenv.Minato(t)
	dir, err := os.MkdirTemp("", dirPrefix)
	if err != nil {
		t.Fatal(err)
	}
	m := &Machine{World: &World{Minato: minato, dir: dir,
		Name: fmt.Sprintf("%s%d-%02d", namePrefix, os.Getpid(), serial.Add(1))}}
	m.image, m.mountPoint = filepath.Join(m.dir, "disk"), filepath.Join(m.dir, "mnt")
	m.StateDir = filepath.Join(m.mountPoint, "state")
	if err := m.writePrograms(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		m.halt(t)
		for _, file := range m.cniResults() {
			_ = os.Remove(file) // gone is as good
		}
		if err := os.RemoveAll(m.dir); err != nil {
			t.Error(err)
		}
	})
	m.newHost(t)
	m.format(t)
	return m
}

// Up starts the instance, as the machine does when it has booted.
func (m *Machine) Up(flags ...string) Result {
	return m.run(upTime, m.minato(append([]string{"up", "--detach", "--kubeconfig", m.UserKubeconfig(),
		"--upstream-dns", netnstest.InternetAddr}, flags...)...)...)
}

// Cut cuts the power: whatever is only in the page cache is lost, and all processes of the instance end. Commands that
// are still running may fail. Boot must follow.
func (m *Machine) Cut(t testing.TB) {
	t.Helper()
	f, err := os.Open(m.mountPoint)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var disk, parent unix.Stat_t
	if err := errors.Join(unix.Fstat(int(f.Fd()), &disk), unix.Stat(m.dir, &parent)); err != nil {
		t.Fatal(err)
	}
	if unix.Major(disk.Dev) != loopMajor || disk.Dev == parent.Dev { // the ioctl would stop a real disk
		t.Fatalf("the test's loop device is not mounted at %s", m.mountPoint)
	}
	if err := unix.IoctlSetPointerInt(int(f.Fd()), ext4Shutdown, ext4NoFlush); err != nil {
		t.Fatalf("stop the file system: %v", err)
	}
	m.killAll(t)
}

// Boot gives the machine a copy of its disk as it was at the cut, and removes all that a reboot removes.
func (m *Machine) Boot(t testing.TB) {
	t.Helper()
	mustRun(t, "cp", "--sparse=always", m.image, m.image+".copy")
	m.halt(t)
	if err := os.Rename(m.image+".copy", m.image); err != nil {
		t.Fatal(err)
	}
	// These files are on the machine's real disk. libcni does not sync them, so a cut can leave them empty.
	for _, file := range m.cniResults() {
		if err := os.Truncate(file, 0); err != nil {
			t.Fatal(err)
		}
	}
	m.newHost(t)
	m.mount(t)
}

// Reinstall gives the machine an empty disk.
func (m *Machine) Reinstall(t testing.TB) {
	t.Helper()
	m.halt(t)
	m.newHost(t)
	m.format(t)
}

// newHost gives the machine a network without the links, routes and rules of the instance.
func (m *Machine) newHost(t testing.TB) {
	host := netnstest.New(t)
	m.World.Topology = host
	t.Cleanup(func() { // before the host's namespace is deleted
		if m.World.Topology != host {
			return
		}
		if t.Failed() {
			m.report(t)
		}
		m.killAll(t)
	})
}

func (m *Machine) format(t testing.TB) {
	t.Helper()
	mustRun(t, "rm", "-f", m.image)
	mustRun(t, "mkfs.ext4", "-q", "-b", "4096", "-J", "size=16", "-N", "65536", m.image, "4G")
	m.mount(t)
}

func (m *Machine) mount(t testing.TB) {
	t.Helper()
	if err := os.MkdirAll(m.mountPoint, 0o700); err != nil {
		t.Fatal(err)
	}
	mustRun(t, "mount", "-o", "loop", m.image, m.mountPoint)
}

func (m *Machine) killAll(t testing.TB) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		pids := m.processes()
		if len(pids) == 0 {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("processes do not end: %q", m.commandLines())
		}
		for _, pid := range pids {
			_ = unix.Kill(pid, unix.SIGKILL) // gone is as good
		}
	}
}

// halt removes the processes, mounts, cgroups and run folder of the instance, and takes the disk away.
func (m *Machine) halt(t testing.TB) {
	t.Helper()
	m.killAll(t)
	m.removeShimSockets()
	(&World{Name: m.Name, StateDir: m.mountPoint}).scrub(t) // it unmounts the disk before it removes folders
	// The kernel detaches the loop device when its last user is gone. The space of the file must not wait for that.
	if err := os.Truncate(m.image, 0); err != nil && !errors.Is(err, os.ErrNotExist) {
		t.Error(err)
	}
}

// removeShimSockets removes the sockets of the instance's shims from the folder that all containerds share.
func (m *Machine) removeShimSockets() {
	files, _ := filepath.Glob("/run/minato/" + m.Name + "/containerd/state/*.task/k8s.io/*")
	for _, bundle := range files {
		// containerd's shim.SocketAddress
		sum := sha256.Sum256([]byte(filepath.Join(m.runtimes()[0], "k8s.io", filepath.Base(bundle))))
		_ = os.Remove(fmt.Sprintf("/run/containerd/s/%x", sum)) // only sandboxes have one
	}
}

// cniResults returns the files that libcni keeps about the network of the instance's pods.
func (m *Machine) cniResults() (files []string) {
	const dir = "/var/lib/cni/results/"
	prefix := dir + "minato-" + m.Name + "-"
	own, _ := filepath.Glob(prefix + "*-eth0")
	for _, file := range own {
		id := strings.TrimSuffix(strings.TrimPrefix(file, prefix), "-eth0")
		loopback, _ := filepath.Glob(dir + "cni-loopback-" + id + "-lo")
		files = append(append(files, file), loopback...)
	}
	return files
}

func mustRun(t testing.TB, argv ...string) {
	t.Helper()
	if out, err := exec.Command(argv[0], argv[1:]...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(argv, " "), err, out)
	}
}
