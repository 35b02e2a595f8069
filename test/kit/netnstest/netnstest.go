//go:build linux

// Package netnstest builds the networks of tests out of network namespaces: a [LAN] with machines and nodes, pods
// behind a node, or a host with an internet behind it. None of them is connected to the real network. It also runs
// commands and echo servers in them.
//
// The package needs privileges and the programs that it runs; see package testenv. It sets up the environment of a
// test, never the code under test.
package netnstest

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
)

// The addresses in a Topology.
const (
	HostAddr     = "198.51.100.1" // of the host's link to the internet
	InternetAddr = "198.51.100.2" // the other end of that link: the host's default gateway
	RemoteAddr   = "203.0.113.10" // an address in the internet, behind the gateway
)

// HostUplink is the host's end of the link to the internet, and InternetLink is the other end.
const (
	HostUplink   = "wan0"
	InternetLink = "lan0"
)

// Topology is a host that is linked to an internet. The internet has no routes to anything behind the host.
type Topology struct {
	Host, Internet netns.NS
}

// namePrefix is the start of the names of all test namespaces. The process ID follows it.
const namePrefix = "minato-test-"

var uniqueCounter atomic.Uint32

// New creates a Topology, which is removed when the test ends.
func New(t testing.TB) *Topology {
	t.Helper()
	w := &Topology{Host: NewNamespace(t, "host"), Internet: NewNamespace(t, "internet")}
	AddVethPair(t, w.Host, HostUplink, HostAddr+"/24", w.Internet, InternetLink, InternetAddr+"/24")
	Run(t, w.Internet, "ip", "address", "add", RemoteAddr+"/32", "dev", "lo")
	Run(t, w.Host, "ip", "route", "add", "default", "via", InternetAddr)
	return w
}

// UniqueName returns a name for an instance or a namespace that is unique on this machine. If the test process is
// killed, a later test removes its namespaces by their names.
func UniqueName(role string) string {
	return fmt.Sprintf("%s%d-%d-%s", namePrefix, os.Getpid(), uniqueCounter.Add(1), role)
}

// NewNamespace makes a namespace whose interface lo is up. The namespace is deleted when the test ends, but continues
// to exist while a process or a socket uses it.
func NewNamespace(t testing.TB, role string) netns.NS {
	t.Helper()
	testenv.RequirePrivileges(t)
	removeOrphanedNamespaces()
	path := filepath.Join(netns.Dir, UniqueName(role))
	if err := netns.Create(path); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := netns.Delete(path); err != nil {
			t.Error(err)
		}
	})

	ns := netns.FromPath(path)
	Run(t, ns, "sysctl", "net.ipv6.conf.default.accept_dad=0") // addresses are usable at once
	Run(t, ns, "ip", "link", "set", "lo", "up")
	return ns
}

// AddVethPair connects two namespaces with a veth pair. An address includes its prefix length; empty means none.
func AddVethPair(t testing.TB, a netns.NS, aName, aAddr string, b netns.NS, bName, bAddr string) {
	t.Helper()
	// If both ends had the same index, the kernel could activate them up to a second later (net/core/link_watch.c).
	index := strconv.Itoa(1000 + int(uniqueCounter.Add(1)))
	Run(t, a, "ip", "link", "add", aName, "type", "veth", "peer", "name", bName, "index", index, "netns",
		filepath.Base(b.Path()))
	for _, end := range []struct {
		ns         netns.NS
		name, addr string
	}{{a, aName, aAddr}, {b, bName, bAddr}} {
		if end.addr != "" {
			Run(t, end.ns, "ip", "address", "add", end.addr, "dev", end.name)
		}
		Run(t, end.ns, "ip", "link", "set", end.name, "up")
	}

	poll.Until(t, fmt.Sprintf("the carrier of %s in %s", aName, a), func() bool {
		return strings.Contains(Run(t, a, "ip", "link", "show", aName), "state UP")
	})
}

// Run runs a command in a namespace and returns its standard output. If the command fails, the test ends.
func Run(t testing.TB, ns netns.NS, argv ...string) string {
	t.Helper()
	testenv.RequireBinary(t, argv[0])
	out, err := TryRun(ns, argv...)
	if err != nil {
		t.Fatalf("in %s: %s: %v\n%s", ns, strings.Join(argv, " "), err, out)
	}
	return out
}

// WaitForIPv6Addrs waits until all IPv6 addresses of a namespace are usable. Even without duplicate address detection,
// the kernel adds the routes of an address some time after the address itself.
func WaitForIPv6Addrs(t testing.TB, ns netns.NS) {
	t.Helper()
	poll.OK(t, func() error {
		// An address is usable once it is in the local routing table. waiting lists the addresses that are not there yet.
		local := strings.Fields(Run(t, ns, "ip", "-6", "route", "show", "table", "local"))
		waiting := slices.DeleteFunc(strings.Fields(Run(t, ns, "ip", "-6", "-br", "address", "show", "up")),
			func(f string) bool {
				p, err := netip.ParsePrefix(f)
				return err != nil || slices.Contains(local, p.Addr().String())
			})
		if len(waiting) > 0 {
			return fmt.Errorf("these addresses cannot be used yet: %v", waiting)
		}
		return nil
	})
}

// TryRun runs a command in a namespace and returns its standard output. If the command fails, the error contains its
// standard error output and wraps an *exec.ExitError.
func TryRun(ns netns.NS, argv ...string) (string, error) {
	cmd := exec.Command(argv[0], argv[1:]...)
	var out, problems strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &problems
	if err := Start(ns, cmd); err != nil {
		return "", err
	}
	if err := cmd.Wait(); err != nil {
		return out.String(), fmt.Errorf("%w: %s", err, strings.TrimSpace(problems.String()))
	}
	return out.String(), nil
}

// Start starts a command in a namespace. The caller must wait for it.
func Start(ns netns.NS, cmd *exec.Cmd) error {
	return ns.Do(cmd.Start)
}

// volatileOutputRE matches output that changes by itself: a bridge's timers, and link-local addresses with their
// routes.
var volatileOutputRE = regexp.MustCompile(` \w+_timer +[0-9.]+|(?m:^.*fe80::.*\n)`)

// Dump describes the complete configuration of a namespace: links, addresses, routes of all tables, rules, nftables,
// and the IPv4 and IPv6 parameters. It omits counters, timers and link-local addresses, so two dumps are equal if
// nothing else has changed.
func Dump(t testing.TB, ns netns.NS) string {
	t.Helper()
	var dump strings.Builder
	for _, argv := range [][]string{
		{"ip", "-details", "-oneline", "link"},
		{"ip", "-oneline", "address"},
		{"ip", "-4", "route", "show", "table", "all"},
		{"ip", "-6", "route", "show", "table", "all"},
		{"ip", "rule"},
		{"nft", "--stateless", "list", "ruleset"},
		{"sysctl", "--all", "--pattern", `^net\.(ipv4|ipv6)\.(conf|ip_forward|neigh)`},
	} {
		fmt.Fprintf(&dump, "# %s\n%s", strings.Join(argv, " "), volatileOutputRE.ReplaceAllString(Run(t, ns, argv...), ""))
	}
	return dump.String()
}

// Diff lists the lines that are in only one of two dumps: with - if they are missing in after, and with + if they are
// new.
func Diff(before, after string) string {
	// count is how often each line occurs in after, minus how often it occurs in before.
	count := map[string]int{}
	for _, l := range strings.Split(after, "\n") {
		count[l]++
	}

	var diff strings.Builder
	for _, l := range strings.Split(before, "\n") {
		count[l]--
		if count[l] < 0 {
			fmt.Fprintf(&diff, "-%s\n", l)
		}
	}

	for _, l := range strings.Split(after, "\n") {
		if count[l] > 0 {
			count[l]--
			fmt.Fprintf(&diff, "+%s\n", l)
		}
	}
	return diff.String()
}

// removeOrphanedNamespaces removes the namespaces of test processes that were killed.
func removeOrphanedNamespaces() {
	paths, _ := filepath.Glob(filepath.Join(netns.Dir, namePrefix+"*"))
	for _, path := range paths {
		owner, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(path), namePrefix), "-")
		pid, err := strconv.Atoi(owner)
		if err == nil && unix.Kill(pid, 0) == syscall.ESRCH { // signal 0 only tests whether the process exists
			netns.Delete(path) // another test may have deleted it already
		}
	}
}
