//go:build linux

package nodes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
)

// street is a host with two networks besides the uplink: a second network card with a neighbour behind it, and a bridge
// with a container.
type street struct {
	*netnstest.Topology
	neighbour, container netns.NS
}

const (
	neighbourAddr, neighbourAddr6 = "192.0.2.2", "2001:db8:2::2"
	containerAddr, containerAddr6 = "172.17.0.2", "2001:db8:17::2"
)

func newStreet(t *testing.T, c *Config) street {
	t.Helper()
	w := netnstest.New(t)
	*c = dual(t, w, config(t, w, 1))
	s := street{w, netnstest.NewNamespace(t, "neighbour"), netnstest.NewNamespace(t, "container")}
	netnstest.AddVethPair(t, w.Host, "lan1", "192.0.2.1/24", s.neighbour, "eth0", neighbourAddr+"/24")
	netnstest.Run(t, w.Host, "ip", "link", "add", "docker0", "type", "bridge")
	netnstest.Run(t, w.Host, "ip", "address", "add", "172.17.0.1/16", "dev", "docker0")
	netnstest.Run(t, w.Host, "ip", "link", "set", "docker0", "up")
	netnstest.AddVethPair(t, w.Host, "veth1", "", s.container, "eth0", containerAddr+"/16")
	netnstest.Run(t, w.Host, "ip", "link", "set", "veth1", "master", "docker0")
	for _, end := range []struct {
		ns                  netns.NS
		link, addr, gateway string
	}{{w.Host, "lan1", "2001:db8:2::1", ""}, {w.Host, "docker0", "2001:db8:17::1", ""}, {s.neighbour, "eth0",
		neighbourAddr6, "2001:db8:2::1"},
		{s.container, "eth0", containerAddr6, "2001:db8:17::1"}, {w.Internet, "", "", hostAddr6}} {
		if end.addr != "" {
			netnstest.Run(t, end.ns, "ip", "address", "add", end.addr+"/64", "dev", end.link, "nodad")
		}
		if end.gateway != "" {
			netnstest.Run(t, end.ns, "ip", "-6", "route", "replace", "default", "via", end.gateway)
		}
	}
	for ns, gateway := range map[netns.NS]string{s.neighbour: "192.0.2.1", s.container: "172.17.0.1",
		w.Internet: netnstest.HostAddr} {
		netnstest.Run(t, ns, "ip", "route", "replace", "default", "via", gateway)
	}
	for _, ns := range []netns.NS{w.Host, w.Internet, s.neighbour, s.container} {
		netnstest.WaitForIPv6Addrs(t, ns)
	}
	return s
}

// expectReached starts a server at each address and connects to it over TCP and UDP. It expects answers, or none if
// want is false.
func expectReached(t *testing.T, what string, want bool, from, server netns.NS, addrs ...string) {
	t.Helper()
	ask := netnstest.Echo
	if !want {
		ask = netnstest.EchoWithShortTimeout
	}
	for _, addr := range addrs {
		at := netip.AddrPortFrom(netip.MustParseAddr(addr), 0).String()
		for network, s := range map[string]netnstest.EchoServer{"tcp": netnstest.ServeTCP(t, server, "s", at),
			"udp": netnstest.ServeUDP(t, server, "s", at)} {
			if _, err := ask(from, network, s.Addr.String()); (err == nil) != want {
				t.Errorf("%s, %s over %s: %v, want an answer: %t", what, addr, network, err, want)
			}
		}
	}
}

func TestOnlyTheHostReachesTheClusterUnlessItsLANMay(t *testing.T) {
	for _, forwards := range []string{"0", "1"} {
		for _, lanAccess := range []bool{false, true} {
			t.Run(fmt.Sprintf("forwarding before %s, LAN access %t", forwards, lanAccess), func(t *testing.T) {
				t.Parallel()
				var c Config
				s := newStreet(t, &c)
				c.LANAccess = lanAccess
				netnstest.Run(t, s.Host, "sysctl", "net.ipv4.ip_forward="+forwards, "net.ipv6.conf.all.forwarding="+forwards)
				n := up(t, c)
				node := nodeNetns(t, n, "node1")
				expectReached(t, "a node by the host", true, s.Host, node, "172.30.0.11", "fd00:172:30::11")
				for who, ns := range map[string]netns.NS{"the internet": s.Internet, "the neighbour": s.neighbour,
					"a container of the host": s.container} {
					expectReached(t, "a node by "+who, lanAccess, ns, node, "172.30.0.11", "fd00:172:30::11")
					expectReached(t, "the host's address on the LAN by "+who, lanAccess, ns, s.Host, "172.30.0.1", "fd00:172:30::1")
				}
			})
		}
	}
}

func TestWhatOthersTranslateIntoTheClusterIsKeptOutToo(t *testing.T) {
	var c Config
	s := newStreet(t, &c)
	netnstest.Run(t, s.Host, "iptables", "-t", "nat", "-A", "PREROUTING", "-p", "tcp", "-d", netnstest.HostAddr, "--dport",
		"80", "-j", "DNAT", "--to", "172.30.0.11:80")
	n := up(t, c)
	netnstest.ServeTCP(t, nodeNetns(t, n, "node1"), "s", "172.30.0.11:80")
	if a, err := netnstest.EchoWithShortTimeout(s.Internet, "tcp", netnstest.HostAddr+":80"); err == nil {
		t.Errorf("the internet got %v", a)
	}
	if a := netnstest.MustEcho(t, attach(t, n, "node1").NS, "tcp",
		netnstest.HostAddr+":80"); a.Peer != c.Families[0].HostAddr {
		t.Errorf("what goes through the host and back comes from %s", a.Peer)
	}
}

func TestPodsReachEveryNetworkOfTheHost(t *testing.T) {
	var c Config
	s := newStreet(t, &c)
	p := attach(t, up(t, c), "node1")
	expectReached(t, "the internet by a pod", true, p.NS, s.Internet, netnstest.RemoteAddr, farAddr6)
	expectReached(t, "the neighbour by a pod", true, p.NS, s.neighbour, neighbourAddr, neighbourAddr6)
	expectReached(t, "a container by a pod", true, p.NS, s.container, containerAddr, containerAddr6)
	for _, closed := range []string{netnstest.RemoteAddr + ":9", "[" + farAddr6 + "]:9"} {
		if _, err := netnstest.Echo(p.NS, "udp", closed); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("the ICMP error of %s does not come back: %v", closed, err)
		}
	}
}

func TestNetworksAreJoinedOnlyWhereTheHostJoinedThemBefore(t *testing.T) {
	for what, tt := range map[string]struct {
		prepare string // on the host, before Up
		joined  bool   // whether the networks of its network cards are connected
	}{
		"a host that did not forward": {"true", false},
		"a router":                    {"sysctl net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1", true},
		"a bridge with the uplink": {"ip link add br0 type bridge && ip link set wan0 master br0 && ip address flush dev wan0 && ip link set br0 up && " +
			"ip address add " + netnstest.HostAddr + "/24 dev br0 && ip route add default via " +
			netnstest.InternetAddr + " && " +
			"ip address add " + hostAddr6 + "/64 dev br0 nodad && ip -6 route add default via " + farAddr6, false},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			var c Config
			s := newStreet(t, &c)
			netnstest.Run(t, s.Host, "sh", "-c", tt.prepare)
			netnstest.WaitForIPv6Addrs(t, s.Host)
			up(t, c)
			expectReached(t, "the neighbour by the internet", tt.joined, s.Internet, s.neighbour, neighbourAddr, neighbourAddr6)
			expectReached(t, "the internet by the neighbour", tt.joined, s.neighbour, s.Internet,
				netnstest.InternetAddr, farAddr6)
			expectReached(t, "the internet by a container", true, s.container, s.Internet, netnstest.InternetAddr, farAddr6)
			expectReached(t, "a container by the internet", tt.joined, s.Internet, s.container, containerAddr, containerAddr6)

			// Other programs than Docker expect the host to route into their bridges.
			netnstest.Run(t, s.Host, "sh", "-ec", `sysctl net.ipv6.conf.docker0.keep_addr_on_down=1
				ip link set docker0 down; ip link set docker0 name virbr0 up`)
			netnstest.WaitForIPv6Addrs(t, s.Host)
			expectReached(t, "a guest by the internet", true, s.Internet, s.container, containerAddr, containerAddr6)
		})
	}
}

func TestAnUplinkThatComesLaterIsFilteredToo(t *testing.T) {
	var c Config
	s := newStreet(t, &c)
	n := up(t, c)
	p := attach(t, n, "node1")
	netnstest.Run(t, s.Host, "ip", "link", "delete", netnstest.HostUplink)
	later := netnstest.NewNamespace(t, "later")
	netnstest.AddVethPair(t, s.Host, "eth7", "198.51.100.1/24", later, "lan0", "198.51.100.2/24")
	netnstest.Run(t, s.Host, "ip", "route", "add", "default", "via", "198.51.100.2")
	netnstest.Run(t, later, "ip", "route", "add", "default", "via", "198.51.100.1")
	expectReached(t, "the new network by a pod", true, p.NS, later, "198.51.100.2")
	expectReached(t, "a node by the new network", false, later, nodeNetns(t, n, "node1"), "172.30.0.11")
	expectReached(t, "the neighbour by the new network", false, later, s.neighbour, neighbourAddr)
}

// secondInstance returns an IPv4 instance whose LAN differs from that of config.
func secondInstance(t *testing.T, w *netnstest.Topology) Config {
	c := config(t, w, 1)
	c.Families[0].NodeCIDR = netip.MustParsePrefix("172.31.0.0/24")
	c.Families[0].HostAddr = netip.MustParseAddr("172.31.0.1")
	c.Nodes[0].Addrs = []netip.Addr{netip.MustParseAddr("172.31.0.11")}
	return c
}

func TestTwoInstancesKeepEachOthersWayOut(t *testing.T) {
	var a Config
	s := newStreet(t, &a)
	b := secondInstance(t, s.Topology)
	before := netnstest.Dump(t, s.Host)
	first := up(t, a)
	second := up(t, b)
	for _, n := range []*Network{first, second} {
		expectReached(t, "the internet by a pod", true, attach(t, n, "node1").NS, s.Internet, netnstest.RemoteAddr)
	}
	expectReached(t, "one instance by the other", false, nodeNetns(t, second, "node1"), nodeNetns(t, first, "node1"),
		"172.30.0.11")
	first.Close()
	deleteNow(t, a)
	expectReached(t, "the neighbour by the internet, after the instance that turned forwarding on", false, s.Internet,
		s.neighbour, neighbourAddr)
	second.Close()
	deleteNow(t, b)
	if d := netnstest.Diff(before, netnstest.Dump(t, s.Host)); d != "" {
		t.Errorf("the host before and after:\n%s", d)
	}
}

// keepFilter runs Keep until the host's rules are right.
func keepFilter(t *testing.T, n *Network, host netns.NS, right func(rules string) bool) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var keeping sync.WaitGroup
	keeping.Go(func() {
		if err := n.Run(ctx, func([]HostProblem) {}); err != nil {
			t.Error(err)
		}
	})
	defer keeping.Wait()
	defer cancel()
	for deadline := time.Now().Add(poll.Timeout); !right(rules(t, host)); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("the filter stays\n%s", rules(t, host))
		}
	}
}

func rules(t *testing.T, host netns.NS) string {
	t.Helper()
	return netnstest.Run(t, host, "nft", "--stateless", "list", "ruleset")
}

func TestTheFilterComesBackWhenTheHostsFirewallDeletesIt(t *testing.T) {
	w := netnstest.New(t)
	c := config(t, w, 1)
	n := up(t, c)
	before := rules(t, w.Host)
	netnstest.Run(t, w.Host, "nft", "flush", "ruleset")
	keepFilter(t, n, w.Host, func(now string) bool { return now == before })
}

func TestABridgeThatGetsTheDefaultRouteWhileTheNetworkStartsIsFiltered(t *testing.T) {
	var c Config
	s := newStreet(t, &c)
	n := up(t, c)
	netnstest.Run(t, s.Host, "ip", "route", "replace", "default", "via", containerAddr)
	keepFilter(t, n, s.Host, func(now string) bool { return strings.Contains(now, `"docker0"`) })
}

func TestAHostThatCannotFilterDoesNotForward(t *testing.T) {
	w := netnstest.New(t)
	c := config(t, w, 1)
	// The kernel refuses to replace a table that another process owns.
	owner := exec.Command(testenv.RequireBinary(t, "nft"), "--interactive")
	in, err := owner.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := netnstest.Start(w.Host, owner); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { in.Close(); owner.Wait() })
	fmt.Fprintf(in, "add table ip %s { flags owner; }\n", TableName(c.Name))
	for deadline := time.Now().Add(poll.Timeout); !strings.Contains(netnstest.Run(t,
		w.Host, "nft", "list", "tables"),
		TableName(c.Name)); {
		if time.Now().After(deadline) {
			t.Fatal("nft makes no table")
		}
	}
	if _, err := Up(t.Context(), c); err == nil || !strings.Contains(err.Error(), "strangers cannot be kept out") {
		t.Errorf("got %v", err)
	}
	if got := strings.TrimSpace(netnstest.Run(t, w.Host, "cat", "/proc/sys/net/ipv4/ip_forward")); got != "0" {
		t.Error("the host forwards")
	}
	io.WriteString(in, "quit\n")
	owner.Wait()
	deleteNow(t, c)
}
