//go:build linux

// Package container_test runs the image of `minato up` with runc, as Docker would.
// test/vm/release runs it with Docker and Podman themselves.
package container_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/opencontainers/runtime-spec/specs-go"

	"minato/internal/cluster/kubelet/cgroup"
	"minato/internal/sys/netns"
	"minato/internal/sys/portforward"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
)

// patience only ends what would never end.
const patience = 90 * time.Second

// engine makes containers that share a volume. Its host has no uplink, and no route to anything inside of them.
type engine struct {
	image  v1.Image
	host   netns.NS
	volume string
	made   int
}

func newEngine(t testing.TB) *engine {
	testenv.RequireMake(t)
	dir := cmp.Or(os.Getenv("MINATO_RELEASE"), "../../../bin")
	image, err := tarball.ImageFromPath(filepath.Join(dir, "minato-image-linux-"+runtime.GOARCH+".tar"), nil)
	if err != nil {
		t.Fatalf("read the image that `make container` writes: %v", err)
	}
	return &engine{image: image, host: netnstest.NewNamespace(t, "host"), volume: t.TempDir()}
}

// container is a bundle with its own root folder and its own address.
type container struct {
	*engine
	spec          specs.Spec
	id, dir, addr string
	ended         chan struct{}
	process       *exec.Cmd
}

// create makes a privileged container.
func (e *engine) create(t testing.TB, flags ...string) *container {
	t.Helper()
	e.made++
	c := &container{engine: e, id: netnstest.UniqueName(fmt.Sprint("c", e.made)), dir: t.TempDir(),
		addr: fmt.Sprintf("172.18.%d.2", e.made)}
	unpack := exec.Command("sh", "-ec", "mkdir root; tar -xC root; echo nameserver 127.0.0.11 >root/etc/resolv.conf; "+
		"touch root/.dockerenv; runc spec")
	unpack.Dir, unpack.Stdin = c.dir, mutate.Extract(e.image)
	out, err := unpack.CombinedOutput()
	text, errRead := os.ReadFile(filepath.Join(c.dir, "config.json"))
	config, errConfig := e.image.ConfigFile()
	if err := errors.Join(err, errRead, errConfig, json.Unmarshal(text, &c.spec)); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	s, p := &c.spec, c.spec.Process
	s.Root = &specs.Root{Path: "root"}
	p.Terminal, p.NoNewPrivileges, p.Rlimits = false, false, nil
	p.Args, p.Env, p.Cwd = append(config.Config.Entrypoint, flags...), config.Config.Env, config.Config.WorkingDir
	all := ownCapabilities(t)
	p.Capabilities = &specs.LinuxCapabilities{Bounding: all, Effective: all, Permitted: all}
	s.Linux.MaskedPaths, s.Linux.ReadonlyPaths, s.Linux.CgroupsPath = nil, nil, "/"+c.id
	s.Linux.Resources.Devices = []specs.LinuxDeviceCgroup{{Allow: true, Access: "rwm"}}
	for i, m := range s.Mounts {
		if strings.HasPrefix(m.Destination, "/sys") {
			s.Mounts[i].Options = []string{"nosuid", "noexec", "nodev"}
		}
	}
	for folder := range config.Config.Volumes {
		s.Mounts = append(s.Mounts, specs.Mount{Destination: folder, Type: "bind", Source: e.volume,
			Options: []string{"rbind", "rprivate"}})
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.log())
		}
		c.kill(t)
	})
	return c
}

// ownCapabilities are all that a container can get here.
func ownCapabilities(t testing.TB) (all []string) {
	_, rest, _ := strings.Cut(netnstest.Run(t, netns.NS{}, "setpriv", "--dump"), "Capability bounding set: ")
	names, _, _ := strings.Cut(rest, "\n")
	for name := range strings.SplitSeq(names, ",") {
		all = append(all, "CAP_"+strings.ToUpper(name))
	}
	return all
}

// start starts the container in a new network namespace, as Docker does each time.
func (c *container) start(t testing.TB) {
	t.Helper()
	c.made++
	own, gateway := netnstest.NewNamespace(t, fmt.Sprint("n", c.made)), strings.TrimSuffix(c.addr, "2")+"1"
	link := "to" + strings.ReplaceAll(c.addr, ".", "")
	_, _ = netnstest.TryRun(c.host, "ip", "link", "delete", link) // that of the last start, if there was one
	netnstest.AddVethPair(t, c.host, link, gateway+"/24", own, "eth0", c.addr+"/24")
	netnstest.Run(t, own, "ip", "route", "add", "default", "via", gateway)
	for i, n := range c.spec.Linux.Namespaces {
		if n.Type == specs.NetworkNamespace {
			c.spec.Linux.Namespaces[i].Path = own.Path()
		}
	}
	text, err := json.Marshal(c.spec)
	log, errLog := os.Create(filepath.Join(c.dir, "log"))
	if err := errors.Join(err, errLog, os.WriteFile(filepath.Join(c.dir, "config.json"), text, 0o600)); err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	c.process, c.ended = c.runc("run", c.id), make(chan struct{})
	c.process.Stdout, c.process.Stderr = log, log
	if err := c.process.Start(); err != nil {
		t.Fatal(err)
	}
	go func() { _ = c.process.Wait(); close(c.ended) }() // wait reads the exit code
}

// publish forwards a port of the host's loopback to the container, as `docker run -p` does.
func (c *container) publish(t testing.TB, port string) {
	t.Helper()
	l, err := c.host.Listen(t.Context(), "tcp", "127.0.0.1:"+port)
	if err != nil {
		t.Fatal(err)
	}
	f := portforward.New(portforward.Config{OnError: func(_ net.Addr, err error) { t.Error(err) }})
	f.ServeTCP(l, func(ctx context.Context) (net.Conn, error) { return c.host.DialContext(ctx, "tcp", c.addr+":"+port) })
	t.Cleanup(func() { l.Close(); f.Shutdown(false) })
}

func (c *container) runc(args ...string) *exec.Cmd {
	cmd := exec.Command("runc", append([]string{"--root", filepath.Join(c.dir, "runc")}, args...)...)
	cmd.Dir = c.dir
	return cmd
}

func (c *container) log() string {
	text, _ := os.ReadFile(filepath.Join(c.dir, "log")) // empty before the start
	return string(text)
}

// up starts the container, and returns the time until its nodes are ready.
func (c *container) up(t testing.TB) time.Duration {
	t.Helper()
	began := time.Now()
	for c.start(t); !strings.Contains(c.log(), "ready in"); time.Sleep(10 * time.Millisecond) {
		if !c.running() || time.Since(began) > patience {
			t.Fatal("the cluster has not started")
		}
	}
	return time.Since(began)
}

func (c *container) running() bool {
	select {
	case <-c.ended:
		return false
	default:
		return c.ended != nil
	}
}

func (c *container) wait(t testing.TB) (code int) {
	t.Helper()
	select {
	case <-c.ended:
	case <-time.After(patience):
		t.Fatal("the container does not end")
	}
	return c.process.ProcessState.ExitCode()
}

func (c *container) signal(t testing.TB, s syscall.Signal) (code int) {
	t.Helper()
	if out, err := c.runc("kill", c.id, strconv.Itoa(int(s))).CombinedOutput(); err != nil && c.running() {
		t.Fatalf("%v: %s", err, out)
	}
	return c.wait(t)
}

func (c *container) kill(t testing.TB) {
	if c.running() {
		c.signal(t, syscall.SIGKILL)
	}
	if err := cgroup.Remove("/" + c.id); err != nil {
		t.Error(err)
	}
}

// try runs a script in the container, and fails unless its output has a text.
func (c *container) try(input io.Reader, script, want string) error {
	cmd := c.runc("exec", c.id, "timeout", fmt.Sprint(patience.Seconds()), "sh", "-ec", script)
	cmd.Stdin = input
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), want) {
		return fmt.Errorf("%s: %v, want %q in:\n%s", script, err, want, out)
	}
	return nil
}

// run runs a script once, with a file as its input unless that is "".
func (c *container) run(t testing.TB, file, script, want string) {
	t.Helper()
	var input io.Reader
	if file != "" {
		f, err := os.Open(file)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		input = struct{ io.Reader }{f} // a pipe, as with `docker exec -i`
	}
	if err := c.try(input, script, want); err != nil {
		t.Fatal(err)
	}
}

func (c *container) await(t testing.TB, script, want string) {
	t.Helper()
	poll.OKWithin(t, patience, func() error { return c.try(nil, script, want) })
}
