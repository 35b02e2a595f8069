//go:build linux

package nodes

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
)

// hostConfig returns an instance whose only node is the world's host.
func hostConfig(t *testing.T, w *netnstest.Topology) Config {
	c := config(t, w, 1)
	c.Nodes[0].IsHost = true
	c.Nodes[0].Addrs[0] = netip.MustParseAddr(netnstest.HostAddr)
	c.Families[0].NodeCIDR = netip.MustParsePrefix("198.51.100.0/24")
	c.Families[0].HostAddr = netip.Addr{}
	return c
}

func TestAHostNodeIsTheHostItself(t *testing.T) {
	w := netnstest.New(t)
	netnstest.Run(t, w.Host, "iptables", "-P", "FORWARD", "DROP")
	before := netnstest.Dump(t, w.Host)
	c := hostConfig(t, w)
	n := up(t, c)
	if ns := nodeNetns(t, n, "node1"); ns != w.Host {
		t.Errorf("the node is in %s", ns)
	}
	host, far := netip.MustParseAddr(netnstest.HostAddr), netip.MustParseAddr(netnstest.RemoteAddr)
	a, b := attach(t, n, "node1"), attach(t, n, "node1")
	if seen := seenBy(t, a.NS, a.addr, w.Host); seen != host {
		t.Errorf("the node by its pod: %s", seen)
	}
	if seen := seenBy(t, b.NS, b.addr, a.NS); seen != a.addr {
		t.Errorf("a pod by its neighbour: %s", seen)
	}
	if seen := seenBy(t, w.Host, host, a.NS); seen != a.addr {
		t.Errorf("a pod by its node: %s", seen)
	}
	if seen := seenBy(t, w.Internet, far, a.NS); seen != host {
		t.Errorf("a pod by the internet: %s", seen)
	}
	n.Close()
	n = up(t, c)
	if seen := seenBy(t, a.NS, a.addr, w.Host); seen != host {
		t.Errorf("after a second Up, the node by its pod: %s", seen)
	}
	n.Close()
	deleteNow(t, c)
	expectNothing(t, w, c, before)
}

func TestAHostNodeConnectsToServicesWithoutAnyOtherRoute(t *testing.T) {
	w := netnstest.New(t)
	netnstest.Run(t, w.Host, "ip", "route", "delete", "default")
	c := hostConfig(t, w)
	n := up(t, c)
	p := attach(t, n, "node1")
	s := netnstest.ServeTCP(t, p.NS, "s", p.addr.String()+":0")
	netnstest.Run(t, w.Host, "nft", `add table ip t; add chain ip t out { type nat hook output priority -100; };
		add rule ip t out ip daddr 10.96.0.7 tcp dport 80 dnat to `+s.Addr.String())
	if a := netnstest.MustEcho(t, w.Host, "tcp", "10.96.0.7:80"); a.Peer.String() != netnstest.HostAddr {
		t.Errorf("seen as %s", a.Peer)
	}
}

func TestAHostNodeReachesServicesThatAnotherInstanceCallsUnreachable(t *testing.T) {
	w := netnstest.New(t)
	c, other := hostConfig(t, w), config(t, w, 1)
	for routeMetric(other.Name) > routeMetric(c.Name) {
		other.Name = netnstest.UniqueName("i")
	}
	up(t, other)
	n := up(t, c)
	p := attach(t, n, "node1")
	s := netnstest.ServeTCP(t, p.NS, "s", p.addr.String()+":0")
	netnstest.Run(t, w.Host, "nft", `add table ip t; add chain ip t out { type nat hook output priority -100; };
		add rule ip t out ip daddr 10.96.0.7 tcp dport 80 dnat to `+s.Addr.String())
	netnstest.MustEcho(t, w.Host, "tcp", "10.96.0.7:80")
}

func TestWhatIsNoServiceLeavesNoHostNode(t *testing.T) {
	w := netnstest.New(t)
	c := hostConfig(t, w)
	n := up(t, c)
	p := attach(t, n, "node1")
	netnstest.Run(t, w.Internet, "ip", "address", "add", "10.96.0.9/32", "dev", "lo")
	s := netnstest.ServeTCP(t, w.Internet, "leak", "10.96.0.9:0")
	if a, err := netnstest.EchoWithShortTimeout(p.NS, "tcp", s.Addr.String()); err == nil {
		t.Errorf("a pod got %v", a)
	}
	if a, err := netnstest.EchoWithShortTimeout(w.Host, "tcp", s.Addr.String()); err == nil {
		t.Errorf("the node got %v", a)
	}
}

func TestAMachineThatIsANodeAlreadyIsRefused(t *testing.T) {
	for trace, commands := range map[string][]string{
		"iptables chain KUBE-SERVICES":    {"iptables -t nat -N KUBE-SERVICES"},
		"nftables table ip6 kube-proxy":   {"nft add table ip6 kube-proxy"},
		"link kube-ipvs0":                 {"ip link add kube-ipvs0 type bridge"},
		"nftables table ip minato-test-x": {"nft add table ip minato-test-x"},
	} {
		t.Run(trace, func(t *testing.T) {
			t.Parallel()
			w := netnstest.New(t)
			for _, line := range commands {
				netnstest.Run(t, w.Host, strings.Fields(line)...)
			}
			c := hostConfig(t, w)
			c.DataPath.Tables = []string{"minato-test-x"}
			before := netnstest.Dump(t, w.Host)
			if _, err := Up(t.Context(), c); !errors.Is(err, ErrOtherCluster) || !strings.Contains(err.Error(), trace) {
				t.Errorf("got %v", err)
			}
			if diff := netnstest.Diff(before, netnstest.Dump(t, w.Host)); diff != "" {
				t.Errorf("the host has changed:\n%s", diff)
			}
		})
	}
}

func TestDeleteRemovesWhatTheDataPathOfAHostNodeHasLeft(t *testing.T) {
	w := netnstest.New(t)
	netnstest.Run(t, w.Host, "ip", "address", "add", "10.20.30.40/32", "dev", "lo")
	before := netnstest.Dump(t, w.Host) + conntrackDump(t, w)
	c := hostConfig(t, w)
	c.DataPath = DataPath{Tables: []string{"minato-test-x"}, Addrs: []netip.Addr{netip.MustParseAddr("10.96.0.10")}}
	for range 2 { // the second time after a crash
		n, err := Up(t.Context(), c)
		if err != nil {
			t.Fatal(err)
		}
		n.Close()
		netnstest.Run(t, w.Host, "nft", "add table ip minato-test-x; add table ip6 minato-test-x")
		netnstest.Run(t, w.Host, "ip", "address", "replace", "10.96.0.10/32", "dev", "lo")
	}
	if during := conntrackDump(t, w); strings.Contains(before, during) {
		t.Errorf("connections are tracked as before: %s", during)
	}
	deleteNow(t, c)
	if diff := netnstest.Diff(before, netnstest.Dump(t, w.Host)+conntrackDump(t, w)); diff != "" {
		t.Errorf("the host has changed:\n%s", diff)
	}
}

func conntrackDump(t *testing.T, w *netnstest.Topology) string {
	return netnstest.Run(t, w.Host, "sysctl", "--all", "--pattern", `^net\.netfilter\.nf_conntrack_(tcp|udp|icmp)`)
}

func TestAFirewallThatDropsLetsThroughWhatServicesOfAHostNodeSend(t *testing.T) {
	w := netnstest.New(t)
	for _, chain := range []string{"FORWARD", "INPUT"} {
		netnstest.Run(t, w.Host, "iptables", "-P", chain, "DROP")
	}
	c := hostConfig(t, w)
	c.DataPath.Addrs = []netip.Addr{netip.MustParseAddr("10.96.0.10")}
	n := up(t, c)
	p := attach(t, n, "node1")
	netnstest.Run(t, w.Host, "ip", "address", "replace", "10.96.0.10/32", "dev", "lo")
	web, dns := netnstest.ServeTCP(t, p.NS, "pod", p.addr.String()+":0"), netnstest.ServeUDP(t, w.Host, "dns",
		"10.96.0.10:53")
	proxy, secret := netnstest.ServeTCP(t, w.Host, "proxy", netnstest.HostAddr+":0"), netnstest.ServeTCP(t, w.Host,
		"secret", netnstest.HostAddr+":0")
	netnstest.Run(t, w.Host, "nft",
		fmt.Sprintf(`add table ip t; add chain ip t in { type nat hook prerouting priority -100; };
		add rule ip t in ip daddr 198.51.100.100 tcp dport 80 dnat to %s; add rule ip t in ip daddr 198.51.100.101 tcp dport 80 dnat to %s`, web.Addr, proxy.Addr))
	for _, addr := range []string{"198.51.100.100", "198.51.100.101"} {
		netnstest.Run(t, w.Internet, "ip", "route", "add", addr, "via", netnstest.HostAddr)
		netnstest.MustEcho(t, w.Internet, "tcp", addr+":80")
	}
	netnstest.MustEcho(t, p.NS, "udp", dns.Addr.String())
	for from, to := range map[netns.NS]string{w.Internet: secret.Addr.String(), p.NS: secret.Addr.String()} {
		if a, err := netnstest.EchoWithShortTimeout(from, "tcp", to); err == nil {
			t.Errorf("%s gets %v at a port that the firewall closes", from, a)
		}
	}
}

func TestOtherMachinesReachNoPodAndNoClusterIPOfAHostNode(t *testing.T) {
	w := netnstest.New(t)
	c := hostConfig(t, w)
	c.DataPath.Addrs = []netip.Addr{netip.MustParseAddr("10.96.0.10")}
	n := up(t, c)
	p, neighbour := attach(t, n, "node1"), attach(t, n, "node1")
	web := netnstest.ServeTCP(t, p.NS, "pod", p.addr.String()+":0")
	netnstest.Run(t, w.Host, "ip", "address", "replace", "10.96.0.10/32", "dev", "lo")
	dns, metrics := netnstest.ServeUDP(t, w.Host, "dns", "10.96.0.10:53"), netnstest.ServeTCP(t, w.Host, "metrics",
		"10.96.0.10:0")
	netnstest.Run(t, w.Host, "nft", `add table ip t; add chain ip t in { type nat hook prerouting priority -100; };
		add rule ip t in ip daddr { 10.96.0.7, 198.51.100.100 } tcp dport 80 dnat to `+web.Addr.String())
	for _, to := range []string{"10.96.0.0/12", "10.244.0.0/16", "198.51.100.100/32"} {
		netnstest.Run(t, w.Internet, "ip", "route", "add", to, "via", netnstest.HostAddr)
	}
	for _, inside := range []string{web.Addr.String(), metrics.Addr.String(), "10.96.0.7:80"} {
		if a, err := netnstest.EchoWithShortTimeout(w.Internet, "tcp", inside); err == nil {
			t.Errorf("another machine gets %v from %s", a, inside)
		}
		netnstest.MustEcho(t, neighbour.NS, "tcp", inside)
	}
	netnstest.MustEcho(t, w.Internet, "tcp", "198.51.100.100:80")
	netnstest.MustEcho(t, w.Internet, "udp", dns.Addr.String())
}

func TestAHostNodeNeedsAnAddressOfTheHost(t *testing.T) {
	w := netnstest.New(t)
	c := hostConfig(t, w)
	c.Nodes[0].Addrs[0] = netip.MustParseAddr("198.51.100.77")
	_, err := Up(t.Context(), c)
	if want := "this machine does not have the address 198.51.100.77; choose one of its addresses for node node1"; err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestTheIPv6AddressOfTheClustersDNSIsNoOverlap(t *testing.T) {
	w := netnstest.New(t)
	c := dual(t, w, hostConfig(t, w))
	c.Nodes[0].Addrs[1] = netip.MustParseAddr(hostAddr6)
	c.DataPath.Addrs = []netip.Addr{netip.MustParseAddr("fd00:10:96::a")}
	netnstest.Run(t, w.Host, "ip", "address", "add", "fd00:10:96::a/128", "dev", "lo")
	if seen, err := Preflight(c); err != nil || len(seen.Overlaps) > 0 {
		t.Errorf("got %+v, %v", seen, err)
	}
}
