//go:build linux

// Package guest boots Debian in QEMU, with Debian's own kernel and modules, and runs commands there. It needs root, but
// no KVM. Each guest has a network namespace without an uplink as its LAN, with a router that answers DHCP and DNS.
package guest

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
)

// The addresses are those of docs/guides/home.md. RouterName is the only name that the router knows.
const (
	Addr       = "192.168.3.33"
	Router     = "192.168.3.1"
	RouterName = "router.test"
	mac        = "52:54:00:00:00:33"
)

// These limits only end what would never end.
const (
	Patience     = 10 * time.Minute // for a wait
	silenceLimit = 20 * time.Minute // for a command that prints nothing
	commandLimit = 2 * time.Hour    // for any command
)

// Hold is shared with test/cluster/kubeadm, which also boots a guest.
var Hold = flag.Bool("hold", false, "keep a failed guest until it is powered off, and each cluster until Ctrl+C")

// Guest is a virtual machine. It ends with its test.
type Guest struct {
	System
	LAN netns.NS

	built, dir string
	qemu       *process
	login      *ssh.Client // nil: logged out
}

// Boot starts a fresh machine. It has copies of files and folders in /mnt, under their keys in the map.
func Boot(t *testing.T, s System, files map[string]string) *Guest {
	t.Helper()
	g := &Guest{System: s, LAN: netnstest.NewNamespace(t, "lan"), dir: t.TempDir()}
	var err error
	if g.built, err = s.Build(t.Context()); err != nil {
		t.Fatal(err)
	}
	run := func(argv ...string) { netnstest.Run(t, g.LAN, argv...) }
	run("mkdir", g.path("files"))
	for name, file := range files {
		run("cp", "-rL", file, g.path("files/"+name))
	}
	run("chmod", "-R", "755", g.path("files"))
	run("mkfs.ext4", "-q", "-O", "^has_journal", "-d", g.path("files"), g.path("mnt"), "2G")
	run("qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", filepath.Join(g.built, "disk"), g.path("disk"))
	run("ip", "tuntap", "add", "lan0", "mode", "tap")
	run("ip", "address", "add", Router+"/24", "dev", "lan0")
	run("ip", "link", "set", "lan0", "up")
	router := g.start(t, "dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts",
		"--leasefile-ro", "--dhcp-authoritative", "--dhcp-range=192.168.3.0,static", "--dhcp-host="+mac+","+Addr,
		"--address=/#/", "--host-record="+RouterName+","+Router)
	t.Cleanup(func() {
		if t.Failed() && g.qemu != nil {
			g.report(t)
		}
		g.CutPower()
		router.kill()
	})
	g.PowerOn(t)
	return g
}

func (g *Guest) path(name string) string { return filepath.Join(g.dir, name) }

// PowerOn starts the machine with further arguments for its kernel, and logs in.
func (g *Guest) PowerOn(t *testing.T, kernelArgs ...string) {
	t.Helper()
	argv, console := g.emulator()
	// Without no_timer_check, Linux may panic if the emulator gets too little CPU time while it boots.
	kernelArgs = append(kernelArgs, "root=/dev/vda rw loglevel=5 mitigations=off no_timer_check panic=-1 console="+console)
	cpus := strconv.Itoa(min(runtime.NumCPU(), 2)) // virtual CPUs that share a real one waste time on spin locks
	g.qemu = g.start(t, append(argv, "-accel", "tcg", "-smp", cpus, "-m", "2G", "-nodefaults", "-no-reboot",
		"-display", "none", "-serial", "stdio", "-device", "virtio-rng-pci", "-append", strings.Join(kernelArgs, " "),
		"-kernel", filepath.Join(g.built, "kernel"), "-initrd", filepath.Join(g.built, "initrd"),
		"-drive", "if=virtio,cache=unsafe,file="+g.path("disk"),
		"-drive", "if=virtio,format=raw,readonly=on,file="+g.path("mnt"),
		"-netdev", "tap,id=lan,ifname=lan0,script=no,downscript=no",
		"-device", "virtio-net-pci,netdev=lan,romfile=,mac="+mac)...)
	g.Login(t)
}

// CutPower ends the machine at once. It loses everything that its kernel has not written to the disk.
func (g *Guest) CutPower() {
	g.Logout()
	if g.qemu != nil {
		g.qemu.kill()
	}
}

// Reboot lets systemd shut the machine down, and starts it again.
func (g *Guest) Reboot(t *testing.T, kernelArgs ...string) {
	t.Helper()
	g.Run(t, "sudo systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1 systemctl reboot")
	g.Logout()
	select {
	case <-g.qemu.ended:
	case <-time.After(Patience):
		t.Fatalf("the shutdown has not ended after %v", Patience)
	}
	g.PowerOn(t, kernelArgs...)
}

// Stall stops the machine for a while. Its clocks go on.
func (g *Guest) Stall(t *testing.T, d time.Duration) {
	t.Helper()
	if err := g.qemu.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	time.Sleep(d)
	if err := g.qemu.Signal(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
}

// Console returns everything that the guest, the emulator and the router have printed.
func (g *Guest) Console(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile(g.path("console"))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func (g *Guest) report(t *testing.T) {
	console := g.Console(t)
	t.Logf("end of the console:\n%s", console[max(0, len(console)-2000):])
	state, _ := g.Try(`set +e; sudo=$(command -v sudo); $sudo minato status; $sudo minato kubectl get pods -A -o wide
		$sudo tail -n 30 /var/lib/minato/minato/minato.log; $sudo journalctl --boot --lines=30 --unit='minato*'`)
	t.Log(state)
	if *Hold {
		t.Logf("log in with: nsenter --net=%s ssh user@%s", g.LAN.Path(), Addr)
		<-g.qemu.ended
	}
}

// process is a program on the LAN.
type process struct {
	*os.Process
	ended chan struct{}
}

func (g *Guest) start(t *testing.T, argv ...string) *process {
	t.Helper()
	console, err := os.OpenFile(g.path("console"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer console.Close()
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = console, console
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // a test that is killed runs no cleanup
	started, ended := make(chan error, 1), make(chan struct{})
	go func() {
		defer close(ended)
		// Pdeathsig also fires when the thread that has started the process ends, so that thread waits for it.
		started <- g.LAN.Do(func() error {
			err := cmd.Start()
			if err == nil {
				started <- nil
				_ = cmd.Wait() // the console says why
			}
			return err
		})
	}()
	if err := <-started; err != nil {
		t.Fatal(err)
	}
	return &process{cmd.Process, ended}
}

func (p *process) kill() {
	_ = p.Kill() // it may have ended by itself
	<-p.ended
}
