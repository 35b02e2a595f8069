//go:build linux

// Package router runs a routing program, as Debian builds it, in a network namespace of a test, and reads its tables.
// All accept every route. BIRD and FRR put equal ones into the kernel together (ECMP), and honour GRACEFUL_SHUTDOWN.
package router

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
)

// Kind is a routing program.
type Kind string

// The programs.
const (
	BIRD Kind = "BIRD"
	FRR  Kind = "FRR"
	// These have only a part of Config: the AS numbers, and the addresses of the neighbors.
	OpenBGPD Kind = "OpenBGPD"
	GoBGP    Kind = "GoBGP"
)

// Kinds lists the programs that have all of Config, and AllKinds the others too.
var Kinds, AllKinds = []Kind{BIRD, FRR}, []Kind{BIRD, FRR, OpenBGPD, GoBGP}

// Config describes a router.
type Config struct {
	ASN       uint32
	Port      uint16 // 0: 179
	Neighbors []Neighbor
	Routes    int    // that BIRD sends to its neighbors, from 100.64.0.0/10
	Text      string // a whole configuration, in the place of the one that the fields above describe
}

// Neighbor is a node. The router waits for it to connect.
type Neighbor struct {
	Addr      string
	Interface string // in the place of Addr: unnumbered; only for FRR
	ASN       uint32
	Password  string
	MultiHop  bool
	BFD       bool // with 100 ms x 3
	IPv6Hops  bool // for IPv4 routes
	// Lines are more settings, in the program's own syntax: of BIRD's protocol, or of FRR after "neighbor ADDRESS".
	Lines []string
}

// Route is one path to a prefix, as the router has received it. Lists are separated by spaces.
type Route struct {
	Prefix, NextHop, Origin, Path string
	LocalPref                     int
	Communities, LargeCommunities string // such as 65000:1 and 65000:1:2
}

func (r Route) String() string {
	text := fmt.Sprintf("%s via %s %s path=[%s] pref=%d", r.Prefix, r.NextHop, r.Origin, r.Path, r.LocalPref)
	return strings.Join(strings.Fields(text+" "+r.Communities+" "+r.LargeCommunities), " ")
}

// Router is a running program. It ends with its test.
type Router struct {
	t       testing.TB
	kind    Kind
	ns      netns.NS
	cfg     Config
	dir     string
	daemons []*exec.Cmd
}

// Start starts a router, and returns when it answers. It fails the test if the program is not installed.
func Start(t testing.TB, kind Kind, ns netns.NS, cfg Config) *Router {
	t.Helper()
	if ns.IsHost() {
		t.Fatal("a router runs only in a network namespace of the test")
	}
	dir, err := os.MkdirTemp("", "router-") // short enough for a socket
	if err != nil {
		t.Fatal(err)
	}
	if cfg.Port == 0 {
		cfg.Port = 179
	}
	r := &Router{t: t, kind: kind, ns: ns, cfg: cfg, dir: dir}
	t.Cleanup(func() {
		r.Stop(syscall.SIGKILL)
		if log := r.Log(); t.Failed() {
			t.Logf("the end of the log of %s:\n%s", kind, log[max(0, len(log)-4000):])
		}
		os.RemoveAll(dir)
	})
	r.Restart()
	return r
}

func (r *Router) file(name string) string { return filepath.Join(r.dir, name) }

func (r *Router) write(name, content string) string {
	if err := os.WriteFile(r.file(name), []byte(content), 0o644); err != nil {
		r.t.Fatal(err)
	}
	return r.file(name)
}

// Restart starts a router that was stopped.
func (r *Router) Restart() {
	r.t.Helper()
	map[Kind]func(){BIRD: r.startBIRD, FRR: r.startFRR, OpenBGPD: r.startOpenBGPD, GoBGP: r.startGoBGP}[r.kind]()
}

// daemon starts a program, and waits until ready returns nil.
func (r *Router) daemon(ready func() error, argv ...string) {
	r.t.Helper()
	log, err := os.OpenFile(r.file("log"), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o666)
	if err != nil {
		r.t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command(testenv.RequireBinary(r.t, argv[0]), argv[1:]...)
	cmd.Stdout, cmd.Stderr = log, log
	if err := netnstest.Start(r.ns, cmd); err != nil {
		r.t.Fatalf("start %s: %v", r.kind, err)
	}
	r.daemons = append(r.daemons, cmd)
	r.await(ready)
}

// Stop ends the router with a signal.
func (r *Router) Stop(signal syscall.Signal) {
	for _, cmd := range slices.Backward(r.daemons) {
		_ = cmd.Process.Signal(signal)
		_ = cmd.Wait()
		os.RemoveAll(fmt.Sprintf("/var/tmp/frr/%s.%d", filepath.Base(cmd.Path), cmd.Process.Pid)) // for crash logs
	}
	r.daemons = nil
}

// Signal sends a signal such as SIGSTOP to all processes of the router.
func (r *Router) Signal(signal syscall.Signal) {
	for _, cmd := range r.daemons {
		_ = cmd.Process.Signal(signal)
	}
}

// Log returns what the router has logged.
func (r *Router) Log() string {
	log, _ := os.ReadFile(r.file("log"))
	return string(log)
}

// Ask runs a command of BIRD or FRR; for FRR, in bgpd, or in bfdd if it is about BFD.
func (r *Router) Ask(command string) (string, error) {
	switch {
	case r.kind == BIRD:
		return r.askBIRD(command)
	case strings.HasPrefix(command, "show bfd"):
		return r.askFRR("bfdd", command)
	}
	return r.askFRR("bgpd", command)
}

// Routes returns what the router has learned by BGP, sorted.
func (r *Router) Routes() (all []Route, err error) {
	all, err = map[Kind]func() ([]Route, error){BIRD: r.birdRoutes, FRR: r.frrRoutes, OpenBGPD: r.openBGPDRoutes,
		GoBGP: r.goBGPRoutes}[r.kind]()
	slices.SortFunc(all, func(a, b Route) int { return strings.Compare(a.Prefix+" "+a.NextHop, b.Prefix+" "+b.NextHop) })
	return all, err
}

// AwaitRoutes waits until the router has exactly these routes, in the form of Route.String.
func (r *Router) AwaitRoutes(want ...string) {
	r.t.Helper()
	want = slices.Sorted(slices.Values(want))
	r.await(func() error {
		routes, err := r.Routes()
		var got []string
		for _, route := range routes {
			got = append(got, route.String())
		}
		if slices.Sort(got); err == nil && !slices.Equal(got, want) {
			err = fmt.Errorf("the routes are\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
		return err
	})
}

func (r *Router) await(check func() error) {
	r.t.Helper()
	if err := poll.Retry(poll.Timeout, check); err != nil {
		r.t.Fatalf("%s: %v", r.kind, err)
	}
}
