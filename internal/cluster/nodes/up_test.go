//go:build linux

package nodes

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
)

func deleteNow(t testing.TB, c Config) {
	t.Helper()
	if _, err := Delete(context.Background(), c); err != nil {
		t.Fatal(err)
	}
}

// expectNothing expects that the host is as in the earlier dump, without namespaces and without a journal.
func expectNothing(t testing.TB, w *netnstest.Topology, c Config, before string) {
	t.Helper()
	if d := netnstest.Diff(before, netnstest.Dump(t, w.Host)); d != "" {
		t.Errorf("the host before and after:\n%s", d)
	}
	left, _ := filepath.Glob(NetnsPath(c.Name, "*"))
	if state, _ := os.ReadDir(c.StateDir); len(left)+len(state) > 0 {
		t.Errorf("left behind: %s %s", left, state)
	}
}

func TestDeletePutsTheHostBack(t *testing.T) {
	for what, prepare := range map[string][][]string{
		"plain":          {},
		"forwarding on":  {{"sysctl", "net.ipv4.ip_forward=1"}},
		"odd forwarding": {{"sysctl", "net.ipv4.conf.wan0.forwarding=1", "net.ipv4.conf.all.accept_redirects=0"}},
		"with Docker's chains": {{"iptables", "-P", "FORWARD", "DROP"}, {"iptables", "-N", "DOCKER-USER"},
			{"iptables", "-A", "FORWARD", "-j", "DOCKER-USER"}},
		"with a firewall": {{"iptables", "-P", "FORWARD", "DROP"},
			{"iptables", "-A", "INPUT", "-i", "lo", "-j", "ACCEPT"}, {"iptables", "-P", "INPUT", "DROP"}},
		"with an unreachable LAN": {{"ip", "route", "add", "unreachable", "10.0.0.0/8"}},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			w := netnstest.New(t)
			for _, argv := range prepare {
				netnstest.Run(t, w.Host, argv...)
			}
			before := netnstest.Dump(t, w.Host)
			c := config(t, w, 2)
			n := up(t, c)
			attach(t, n, "node1")
			n.Close()
			if before == netnstest.Dump(t, w.Host) {
				t.Error("the dump does not show what Up did")
			}
			deleteNow(t, c)
			expectNothing(t, w, c, before)
		})
	}
}

func TestDeleteWithoutTheJournalFindsWhatCarriesAMark(t *testing.T) {
	w := netnstest.New(t)
	netnstest.Run(t, w.Host, "sysctl", "net.ipv4.ip_forward=1") // only the journal would know the old value
	before := netnstest.Dump(t, w.Host)
	c := config(t, w, 2)
	up(t, c).Close()
	if err := os.RemoveAll(c.StateDir); err != nil {
		t.Fatal(err)
	}
	deleteNow(t, c)
	expectNothing(t, w, c, before)
}

func TestDeleteOfNothingIsNoError(t *testing.T) {
	w := netnstest.New(t)
	c := config(t, w, 1)
	c.StateDir = filepath.Join(c.StateDir, "never made")
	deleteNow(t, c)
}

func TestDeleteWorksOnAFullDisk(t *testing.T) {
	w := netnstest.New(t)
	before := netnstest.Dump(t, w.Host)
	c := config(t, w, 1)
	if err := unix.Mount("tmpfs", c.StateDir, "tmpfs", 0, "size=64k"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Unmount(c.StateDir, unix.MNT_DETACH) })
	up(t, c).Close()
	large := filepath.Join(c.StateDir, "large")
	if err := os.WriteFile(large, make([]byte, 1<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("filling the disk: %v", err)
	}
	deleteNow(t, c)
	os.Remove(large)
	expectNothing(t, w, c, before)
}

func TestDeleteLeavesOtherInstancesAlone(t *testing.T) {
	w := netnstest.New(t)
	a, b := config(t, w, 1), config(t, w, 1)
	b.Name = a.Name + "-b" // the names of b's namespaces begin like those of a
	b.Families[0].NodeCIDR = netip.MustParsePrefix("172.31.0.0/24")
	b.Families[0].HostAddr = netip.MustParseAddr("172.31.0.1")
	b.Nodes[0].Addrs = []netip.Addr{netip.MustParseAddr("172.31.0.11")}
	before := netnstest.Dump(t, w.Host)
	up(t, a).Close()
	n := up(t, b)
	deleteNow(t, a)
	far := netip.MustParseAddr(netnstest.RemoteAddr)
	if seen := seenBy(t, w.Internet, far, attach(t, n, "node1").NS); seen.String() != netnstest.HostAddr {
		t.Errorf("seen as %s", seen)
	}
	n.Close()
	deleteNow(t, b)
	expectNothing(t, w, b, before)
}

func TestASecondUpChangesNothing(t *testing.T) {
	w := netnstest.New(t)
	c := config(t, w, 2)
	n := up(t, c)
	p := attach(t, n, "node1")
	spaces := []netns.NS{w.Host, netns.FromPath(NetnsPath(c.Name, lanName)), nodeNetns(t, n, "node1"),
		nodeNetns(t, n, "192.168.0.12"), p.NS}
	var before []string
	for _, ns := range spaces {
		before = append(before, netnstest.Dump(t, ns))
	}
	n.Close()
	up(t, c)
	for i, ns := range spaces {
		if d := netnstest.Diff(before[i], netnstest.Dump(t, ns)); d != "" {
			t.Errorf("%s:\n%s", ns, d)
		}
	}
}

func TestUpRepairs(t *testing.T) {
	for what, break_ := range map[string]func(t *testing.T, w *netnstest.Topology, c Config){
		"a node's namespace unmounted": func(t *testing.T, w *netnstest.Topology, c Config) {
			if err := netns.Delete(NetnsPath(c.Name, "192.168.0.12")); err != nil {
				t.Fatal(err)
			}
		},
		"the bridge's namespace unmounted": func(t *testing.T, w *netnstest.Topology, c Config) {
			if err := netns.Delete(NetnsPath(c.Name, lanName)); err != nil {
				t.Fatal(err)
			}
		},
		"the bridge deleted":       inNetns(lanName, "ip", "link", "delete", bridgeLink),
		"a port deleted":           inNetns(lanName, "ip", "link", "delete", bridgePortName("node1")),
		"a port out of the bridge": inNetns(lanName, "ip", "link", "set", bridgePortName("node1"), "nomaster"),
		"a port down":              inNetns(lanName, "ip", "link", "set", bridgePortName("192.168.0.12"), "down"),
		"a node's link down":       inNetns("node1", "ip", "link", "set", nodeUplink, "down"),
		"a node's address gone":    inNetns("node1", "ip", "address", "flush", "dev", nodeUplink),
		"a node's address wrong":   inNetns("node1", "ip", "address", "add", "172.30.0.77/24", "dev", nodeUplink),
		"a node's routes gone":     inNetns("192.168.0.12", "ip", "route", "flush", "proto", "77"),
		"a node's lo down":         inNetns("node1", "ip", "link", "set", "lo", "down"),
		"a node's rules gone":      inNetns("node1", "nft", "flush", "ruleset"),
		"a node does not forward":  inNetns("192.168.0.12", "sysctl", "net.ipv4.ip_forward=0"),
		"the host's link deleted": func(t *testing.T, w *netnstest.Topology,
			c Config) {
			run(t, w, "ip", "link", "delete", HostLinkName(c.Name))
		},
		"the host's link down": func(t *testing.T, w *netnstest.Topology, c Config) {
			run(t, w, "ip", "link", "set", HostLinkName(c.Name), "down")
		},
		"the host's rules gone": func(t *testing.T, w *netnstest.Topology, c Config) { run(t, w, "nft", "flush", "ruleset") },
		"the host's routes gone": func(t *testing.T, w *netnstest.Topology,
			c Config) {
			run(t, w, "ip", "route", "flush", "proto", "77")
		},
		"the host does not forward": func(t *testing.T, w *netnstest.Topology, c Config) {
			run(t, w, "sysctl", "net.ipv4.ip_forward=0")
		},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			w := netnstest.New(t)
			before := netnstest.Dump(t, w.Host)
			c := config(t, w, 2)
			n := up(t, c)
			p := attach(t, n, "node1")
			n.Close()
			break_(t, w, c)
			n = up(t, c)
			far := netip.MustParseAddr(netnstest.RemoteAddr)
			q := attach(t, n, "192.168.0.12")
			if seen := seenBy(t, q.NS, q.addr, p.NS); seen != p.addr {
				t.Errorf("pod to pod: seen as %s, want %s", seen, p.addr)
			}
			if seen := seenBy(t, w.Internet, far, p.NS); seen.String() != netnstest.HostAddr {
				t.Errorf("pod to internet: seen as %s, want %s", seen, netnstest.HostAddr)
			}
			expectUnreachable(t, p.NS, "10.96.0.1:80")
			expectRefused(t, w.Host, p.addr.String()+":80")
			n.Close()
			deleteNow(t, c)
			expectNothing(t, w, c, before)
		})
	}
}

func run(t *testing.T, w *netnstest.Topology, argv ...string) { netnstest.Run(t, w.Host, argv...) }

func inNetns(name string, argv ...string) func(*testing.T, *netnstest.Topology, Config) {
	return func(t *testing.T, w *netnstest.Topology, c Config) {
		netnstest.Run(t, netns.FromPath(NetnsPath(c.Name, name)), argv...)
	}
}

// expectUnreachable expects that a route refuses a connection, so that the client need not wait for a timeout.
func expectUnreachable(t testing.TB, from netns.NS, address string) {
	t.Helper()
	if _, err := netnstest.Echo(from, "tcp", address); !errors.Is(err, syscall.EHOSTUNREACH) {
		t.Errorf("%s from %s: got %v, want no route to host", address, from, err)
	}
}

func TestPodAndServiceRangesEndAtTheHost(t *testing.T) {
	w := netnstest.New(t)
	n := up(t, config(t, w, 1))
	p := attach(t, n, "node1")
	for _, from := range []netns.NS{nodeNetns(t, n, "node1"), p.NS} {
		expectUnreachable(t, from, "10.96.0.1:80")
		expectUnreachable(t, from, "10.244.9.9:80")
	}
	netnstest.Run(t, w.Internet, "ip", "route", "add", "10.244.0.0/16", "via", netnstest.HostAddr)
	expectRefused(t, w.Internet, netnstest.ServeTCP(t, p.NS, "pod", p.addr.String()+":0").Addr.String())
}

func TestUpRemovesNodesThatAreNotWantedAnyMore(t *testing.T) {
	w := netnstest.New(t)
	c := config(t, w, 2)
	up(t, c).Close()
	c.Nodes = c.Nodes[:1]
	up(t, c)
	if _, err := os.Stat(NetnsPath(c.Name, "192.168.0.12")); !os.IsNotExist(err) {
		t.Errorf("the second node is still there: %v", err)
	}
}

func TestUpTakesNoNamespaceThatIsNotItsOwn(t *testing.T) {
	w := netnstest.New(t)
	c := config(t, w, 1)
	path := NetnsPath(c.Name, "node1")
	if err := netns.Create(path); err != nil {
		t.Fatal(err)
	}
	defer netns.Delete(path)
	expectRefusal(t, c, "network namespace "+filepath.Base(path)+" does not belong to instance "+c.Name)
	deleteNow(t, c)
	if !isNetns(path) {
		t.Error("Delete took it")
	}
}

func TestUpTakesNoLinkThatIsNotItsOwn(t *testing.T) {
	w := netnstest.New(t)
	c := config(t, w, 1)
	netnstest.Run(t, w.Host, "ip", "link", "add", HostLinkName(c.Name), "type", "veth", "peer", "name", "other")
	expectRefusal(t, c, "link "+HostLinkName(c.Name)+" does not belong to instance "+c.Name)
	deleteNow(t, c)
	netnstest.Run(t, w.Host, "ip", "link", "show", HostLinkName(c.Name))
}

// expectRefusal expects that Up refuses a Config with an error for the user.
func expectRefusal(t testing.TB, c Config, words string) {
	t.Helper()
	n, err := Up(context.Background(), c)
	if err == nil {
		n.Close()
	}
	if err == nil || !strings.Contains(err.Error(), words) {
		t.Errorf("got %v, want %q", err, words)
	}
}
