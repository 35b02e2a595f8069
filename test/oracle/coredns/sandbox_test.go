package coredns

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/coredns/caddy"
	_ "github.com/coredns/coredns/plugin/acl"
	_ "github.com/coredns/coredns/plugin/any"
	_ "github.com/coredns/coredns/plugin/autopath"
	_ "github.com/coredns/coredns/plugin/bufsize"
	_ "github.com/coredns/coredns/plugin/chaos"
	_ "github.com/coredns/coredns/plugin/debug"
	_ "github.com/coredns/coredns/plugin/errors"
	_ "github.com/coredns/coredns/plugin/header"
	_ "github.com/coredns/coredns/plugin/health"
	_ "github.com/coredns/coredns/plugin/loadbalance"
	_ "github.com/coredns/coredns/plugin/local"
	_ "github.com/coredns/coredns/plugin/log"
	_ "github.com/coredns/coredns/plugin/loop"
	_ "github.com/coredns/coredns/plugin/metadata"
	_ "github.com/coredns/coredns/plugin/metrics"
	_ "github.com/coredns/coredns/plugin/ready"
	_ "github.com/coredns/coredns/plugin/reload"
	_ "github.com/coredns/coredns/plugin/view"
	_ "github.com/coredns/coredns/plugin/whoami"
)

const (
	envCoreDNS = "ORACLE_IS_COREDNS"  // the test program runs as CoreDNS
	envOutside = "ORACLE_OUTSIDE_MNT" // the mount namespace of the test that has made a sandbox
	confPath   = "/etc/coredns/Corefile"
)

func TestMain(m *testing.M) {
	if os.Getenv(envCoreDNS) == "" {
		os.Exit(m.Run())
	}
	caddy.Quiet = true
	text, err := os.ReadFile(confPath)
	if err == nil {
		_, err = caddy.Start(caddy.CaddyfileInput{Filepath: confPath, Contents: text, ServerTypeName: "dns"})
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Println(started)
	io.Copy(io.Discard, os.Stdin) // until the test has ended
}

const started = "CoreDNS has started"

// inSandbox reports whether the test runs in namespaces of its own. If not, it runs the test there. The sandbox has no
// uplink, all addresses are its own, and its /etc and /run are empty. So a Corefile works as it is written.
func inSandbox(t *testing.T) bool {
	t.Helper()
	mounts, err := os.Readlink("/proc/self/ns/mnt")
	must(t, err)
	if outside := os.Getenv(envOutside); outside == "" || outside == mounts {
		args := append(os.Args[1:len(os.Args):len(os.Args)], "-test.testlogfile=")
		if _, sub, ok := strings.Cut(runPattern(), "/"); ok {
			args = append(args, "-test.run=^"+t.Name()+"$/"+sub)
		} else {
			args = append(args, "-test.run=^"+t.Name()+"$")
		}
		cmd := exec.Command("/proc/self/exe", args...)
		cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), envOutside+"="+mounts), os.Stdout, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{
			Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET | syscall.CLONE_NEWNS,
			UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
			GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}}}
		must(t, cmd.Run())
		return false
	}
	links, err := net.Interfaces()
	must(t, err)
	for _, l := range links {
		if l.Flags&net.FlagUp != 0 {
			t.Fatalf("%s is up, so this is no new network namespace", l.Name)
		}
	}
	for _, args := range []string{"link set lo up", "route add local 0.0.0.0/0 dev lo", "-6 route add local ::/0 dev lo"} {
		if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
			t.Fatalf("ip %s: %v: %s", args, err, out)
		}
	}
	save(t, "/proc/sys/net/ipv6/ip_nonlocal_bind", "1")
	must(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
	for _, folder := range []string{"/etc", "/run"} {
		must(t, syscall.Mount("tmpfs", folder, "tmpfs", 0, ""))
	}
	save(t, "/etc/resolv.conf", "nameserver "+hostResolver+"\n")
	return true
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func save(t *testing.T, path, text string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(t, os.WriteFile(path, []byte(text), 0o644))
}

// runCoreDNS starts CoreDNS in the sandbox, with the files where its container has them. If it refuses them, the error
// has its reason.
func runCoreDNS(t *testing.T, files map[string]string) (stop func(), refusal error) {
	t.Helper()
	must(t, os.RemoveAll(filepath.Dir(confPath)))
	for name, text := range files {
		save(t, filepath.Join(filepath.Dir(confPath), name), text)
		save(t, filepath.Join(filepath.Dir(confPath), "custom", name), text)
	}
	cmd := exec.Command("/proc/self/exe")
	var log bytes.Buffer
	cmd.Dir, cmd.Env, cmd.Stderr = filepath.Dir(confPath), append(os.Environ(), envCoreDNS+"=1"), &log
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if lines.Text() == started {
			go io.Copy(io.Discard, out)
			return func() { in.Close(); cmd.Wait() }, nil
		}
	}
	if cmd.Wait(); cmd.ProcessState.ExitCode() != 1 {
		t.Fatalf("CoreDNS has crashed: %s", &log)
	}
	return nil, fmt.Errorf("%s", bytes.TrimSpace(log.Bytes()))
}
