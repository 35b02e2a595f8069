//go:build linux

package kubeadm

import (
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// Machine is a computer of its own for the programs on it. It has its own network, host name, processes and mounts, and
// its own /run, /var/lib and /var/log. Only the machine sees what it changes in /etc and /usr. Everything else is
// shared with the real machine.
type Machine struct {
	Name string
	Addr string // in the LAN
	NS   netns.NS

	dir  string         // holds its files, which survive a reboot
	pid  int            // of the first process
	halt func()         // ends all processes and waits for them
	pods []netip.Prefix // of a node, one for each IP family
}

// bootScript is the script of a machine's first process. When that process ends, the kernel kills all others of the
// machine, and its mounts disappear with them. It ends when its standard input is closed, which the kernel does if the
// test is killed. While cat runs, the shell also reaps orphans, as an init process must.
//
// The kubelet writes some kernel settings that are the same for all namespaces; it gets copies of them.
const bootScript = `set -e
hostname "$1"
cd "$2"
mkdir -p lib log sys
mount -t proc proc /proc
mount -t tmpfs run /run
for d in etc usr; do
	mkdir -p $d $d.work
	mount -t overlay -o "lowerdir=/$d,upperdir=$PWD/$d,workdir=$PWD/$d.work" $d /$d
done
mount --bind lib /var/lib
mount --bind log /var/log
for s in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys \
	kernel/keys/root_maxbytes; do
	cat /proc/sys/$s >sys/${s##*/}
	mount --bind sys/${s##*/} /proc/sys/$s
done
mount --make-rshared /
echo up
cat
exit`

// newMachine boots a machine. It ends with the test.
func newMachine(t testing.TB, h Host, dir string) *Machine {
	t.Helper()
	m := &Machine{Name: h.Name, Addr: h.Addr, dir: filepath.Join(dir, h.Name), halt: func() {}}
	if err := os.Mkdir(m.dir, 0o755); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.halt() })
	m.boot(t)
	return m
}

// boot starts the first process, in new namespaces.
func (m *Machine) boot(t testing.TB) {
	t.Helper()
	m.NS = netnstest.NewNamespace(t, m.Name)
	cmd := exec.Command("sh", "-c", bootScript, "sh", m.Name, m.dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:   unix.CLONE_NEWPID | unix.CLONE_NEWUTS,
		Unshareflags: unix.CLONE_NEWNS, // these also stop mounts from reaching the real machine
	}
	cmd.Stderr = os.Stderr
	stdin, stdinErr := cmd.StdinPipe()
	stdout, stdoutErr := cmd.StdoutPipe()
	if stdinErr != nil || stdoutErr != nil {
		t.Fatal(stdinErr, stdoutErr)
	}
	if err := netnstest.Start(m.NS, cmd); err != nil {
		t.Fatal(err)
	}
	m.halt = func() {
		stdin.Close()
		cmd.Wait() // returns once all processes of the machine have ended
	}
	m.pid = cmd.Process.Pid
	if _, err := io.ReadFull(stdout, make([]byte, len("up\n"))); err != nil {
		t.Fatalf("boot %s: %v", m.Name, err)
	}
}

// WriteFile writes a file on the machine.
func (m *Machine) WriteFile(t testing.TB, file, content string) {
	t.Helper()
	err := m.enter(func() error {
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(file+".new", []byte(content), 0o644); err != nil {
			return err
		}
		return os.Rename(file+".new", file) // programs watch some of the files
	})
	if err != nil {
		t.Fatalf("on %s: %v", m.Name, err)
	}
}

// SwitchOff ends everything on the machine at once. Other machines get no more answers from it.
func (m *Machine) SwitchOff(t testing.TB) {
	t.Helper()
	for _, link := range []string{"eth0", "eth1"} { // the kernel that all machines share would go on answering
		m.Run(t, "ip", "link", "set", link, "down")
	}
	if err := unix.Kill(m.pid, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
}

// enter runs fn on a thread that belongs to the machine, so that the machine gets the processes that fn starts.
func (m *Machine) enter(fn func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with the goroutine
		done <- func() error {
			first, err := unix.PidfdOpen(m.pid, 0)
			if err != nil {
				return fmt.Errorf("find %s: %w", m.Name, err)
			}
			defer unix.Close(first)
			if err := unix.Unshare(unix.CLONE_FS); err != nil { // a thread that shares its root cannot change its mounts
				return fmt.Errorf("unshare the root folder: %w", err)
			}
			const all = unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWUTS | unix.CLONE_NEWNET
			if err := unix.Setns(first, all); err != nil {
				return fmt.Errorf("enter %s: %w", m.Name, err)
			}
			return fn()
		}()
	}()
	return <-done
}

// command prepares a program that runs in the folder of the test; entering a machine changes to its root folder.
func command(argv []string) *exec.Cmd {
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir, _ = os.Getwd()
	return cmd
}

// Try runs a program on the machine and returns what it prints.
func (m *Machine) Try(argv ...string) (string, error) {
	var out strings.Builder
	cmd := command(argv)
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := m.enter(cmd.Run); err != nil {
		return "", fmt.Errorf("on %s: %s: %w\n%s", m.Name, strings.Join(argv, " "), err, out.String())
	}
	return out.String(), nil
}

// Run is like Try, but ends the test if the program fails.
func (m *Machine) Run(t testing.TB, argv ...string) string {
	t.Helper()
	out, err := m.Try(argv...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// Eventually is like Run, but repeats a program that fails, for up to three minutes.
func (m *Machine) Eventually(t testing.TB, argv ...string) string {
	t.Helper()
	var out string
	poll.OKWithin(t, 3*time.Minute, func() (err error) {
		out, err = m.Try(argv...)
		return err
	})
	return out
}

// Start starts a program on the machine. The program ends with the machine, or when stop is called, which sends SIGTERM
// and waits. Its output goes to /var/log/NAME.log.
func (m *Machine) Start(t testing.TB, argv ...string) (stop func()) {
	t.Helper()
	log, err := os.OpenFile(filepath.Join(m.dir, "log", filepath.Base(argv[0])+".log"),
		os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	cmd := command(argv)
	cmd.Stdout, cmd.Stderr = log, log
	if err := m.enter(cmd.Start); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		cmd.Wait()
		close(ended)
	}()
	return func() {
		cmd.Process.Signal(unix.SIGTERM)
		<-ended
	}
}
