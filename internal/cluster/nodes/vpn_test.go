//go:build linux

package nodes

import (
	"net/netip"
	"strings"
	"testing"

	"minato/test/kit/netnstest"
)

func ipCommands(t *testing.T, w *netnstest.Topology, lines ...string) {
	t.Helper()
	for _, line := range lines {
		netnstest.Run(t, w.Host, strings.Fields("ip "+line)...)
	}
}

func TestASplitDefaultRouteUsesNoRange(t *testing.T) {
	for _, parts := range []string{"0.0.0.0/1 128.0.0.0/1 ::/1 8000::/1", "0.0.0.0/2 64.0.0.0/2 128.0.0.0/2 192.0.0.0/2",
		"1.0.0.0/8 2.0.0.0/7 4.0.0.0/6 8.0.0.0/5 16.0.0.0/4 32.0.0.0/3 64.0.0.0/2 128.0.0.0/1"} {
		w := netnstest.New(t)
		c := dual(t, w, config(t, w, 1))
		for p := range strings.FieldsSeq(parts) {
			ipCommands(t, w, "route add "+p+" dev wan0")
		}
		if _, err := Preflight(c); err != nil {
			t.Errorf("%s: %v", parts, err)
		}
		ipCommands(t, w, "route add 10.100.0.0/16 dev wan0")
		expectRefusal(t, c, "the route to 10.100.0.0/16")
	}
}

func TestAnEstablishedClusterStartsAndSaysWhatItHides(t *testing.T) {
	w := netnstest.New(t)
	c := config(t, w, 1)
	ipCommands(t, w, "route add 10.0.0.0/8 via "+netnstest.InternetAddr)
	expectRefusal(t, c, "--pod-cidr")
	c.RangesFixed = true
	n := up(t, c)
	n.Reconcile(t.Context())
	if f := n.HostProblems(); len(f) != 2 || f[0].IsError || !strings.Contains(f[0].Text, "10.0.0.0/8") {
		t.Errorf("got %v", f)
	}
	ipCommands(t, w, "route add 172.30.0.0/25 via "+netnstest.InternetAddr)
	if f, err := n.FindOverlaps(t.Context()); len(f) != 4 || !f[3].IsError {
		t.Errorf("with a route that hides the nodes: got %v, %v", f, err)
	}
}

func TestPodsGoThroughTheVPNOfAPolicyRule(t *testing.T) {
	for _, onHost := range []bool{false, true} {
		w := netnstest.New(t)
		c := hostConfig(t, w)
		if !onHost {
			c = dual(t, w, config(t, w, 1))
		}
		netnstest.AddVethPair(t, w.Host, "vpn0", "100.64.0.1/24", w.Internet, "vpn1", "100.64.0.2/24")
		ipCommands(t, w, "route add default via 100.64.0.2 table 52", "rule add pref 5270 lookup 52",
			"-6 route add default dev vpn0 table 52", "-6 rule add pref 5270 lookup 52")
		n := up(t, c)
		p := attach(t, n, "node1")
		for range 2 { // the second time with a later rule, which the kernel puts before ours
			if seen := seenBy(t, w.Internet, netip.MustParseAddr(netnstest.RemoteAddr), p.NS); seen.String() != "100.64.0.1" {
				t.Errorf("seen as %s", seen)
			}
			for _, a := range c.Nodes[0].Addrs {
				seenBy(t, nodeNetns(t, n, "node1"), a, w.Host)
			}
			ipCommands(t, w, "rule add not fwmark 51820 lookup 52")
			n.Reconcile(t.Context())
		}
		deleteNow(t, c)
		rules := netnstest.Run(t, w.Host, "ip", "rule") + netnstest.Run(t, w.Host, "ip", "-6", "rule")
		if strings.Contains(rules, "proto 77") || strings.Count(rules, "lookup 52") != 4 {
			t.Errorf("after Delete:\n%s", rules)
		}
	}
}

func TestTheHostReachesItsResolverInARangeOfTheCluster(t *testing.T) {
	for _, onHost := range []bool{false, true} {
		w := netnstest.New(t)
		c := config(t, w, 1)
		if onHost {
			c = hostConfig(t, w)
		}
		c.Resolvers = []netip.Addr{netip.MustParseAddr("10.100.0.53"), netip.MustParseAddr("10.244.9.53")}
		p := attach(t, up(t, c), "node1")
		for _, a := range c.Resolvers {
			netnstest.Run(t, w.Internet, "ip", "address", "add", a.String(), "dev", "lo")
			seenBy(t, w.Internet, a, w.Host)
		}
		seenBy(t, w.Internet, c.Resolvers[0], p.NS)
		expectUnreachable(t, p.NS, "10.244.9.52:53")
	}
}
