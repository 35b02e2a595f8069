//go:build linux

package nodes

import (
	"errors"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
)

func expectRefused(t testing.TB, from netns.NS, address string) {
	t.Helper()
	if _, err := netnstest.Echo(from, "tcp", address); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("%s from %s: got %v, want a refusal", address, from, err)
	}
}

// serveOutside returns the address and port of a new server behind the host's default route.
func serveOutside(t *testing.T, w *netnstest.Topology, addr string) string {
	netnstest.Run(t, w.Internet, "ip", "address", "add", addr, "dev", "lo")
	netnstest.WaitForIPv6Addrs(t, w.Internet)
	return netnstest.ServeTCP(t, w.Internet, "outside", netip.AddrPortFrom(netip.MustParseAddr(addr), 0).String()).
		Addr.String()
}

func expectSilence(t *testing.T, from netns.NS, address string) {
	t.Helper()
	if a, err := netnstest.EchoWithShortTimeout(from, "tcp", address); err == nil {
		t.Errorf("%s gets %v from %s", from, a, address)
	}
}

func hasFinding(n *Network, text string) bool {
	return slices.ContainsFunc(n.HostProblems(), func(f HostProblem) bool { return strings.Contains(f.Text, text) })
}

func TestTheHostReachesEveryAddressThatTheClusterDoesNotHave(t *testing.T) {
	w := netnstest.New(t)
	n := up(t, dual(t, w, config(t, w, 1)))
	p := attach(t, n, "node1")
	ipCommands(t, w, "-6 route add default via "+farAddr6)
	netnstest.MustEcho(t, w.Host, "tcp", serveOutside(t, w, "10.244.9.9"))
	expectRefused(t, w.Host, serveOutside(t, w, "10.244.1.99"))
	for _, addr := range []string{"10.100.0.7", "fd00:10:96::7"} {
		a, server := netip.MustParseAddr(addr), serveOutside(t, w, addr)
		netnstest.MustEcho(t, w.Host, "tcp", server)
		expectSilence(t, p.NS, server)
		n.UpdateClusterIPs(nil, map[netip.Addr]string{a: "default/web"})
		expectRefused(t, w.Host, server)
		run(t, w, "nft", "flush", "ruleset")
		n.Reconcile(t.Context())
		expectRefused(t, w.Host, server)

		n.SetServiceRanges(t.Context(), nil, []netip.Addr{a})
		netnstest.MustEcho(t, w.Host, "tcp", server)
		if !hasFinding(n, "default/web has the ClusterIP "+addr+", which is also a DNS server") {
			t.Errorf("got %v", n.HostProblems())
		}
		n.UpdateClusterIPs([]netip.Addr{a}, nil)
		n.SetServiceRanges(t.Context(), nil, nil)
		netnstest.MustEcho(t, w.Host, "tcp", server)
		if f := n.HostProblems(); len(f) > 0 {
			t.Errorf("without the Service: got %v", f)
		}
	}
}

func TestAnAddedServiceRangeIsGuardedUntilItIsRemoved(t *testing.T) {
	for _, onHost := range []bool{false, true} {
		w := netnstest.New(t)
		c := config(t, w, 1)
		if onHost {
			c = hostConfig(t, w)
		}
		n := up(t, c)
		p, server := attach(t, n, "node1"), serveOutside(t, w, "10.200.0.9")
		added := netip.MustParsePrefix("10.200.0.0/24")
		n.SetServiceRanges(t.Context(), []netip.Prefix{added, c.Families[0].ServiceCIDR, c.Families[0].NodeCIDR}, nil)
		if got := n.ServiceRanges(); !slices.Equal(got, []netip.Prefix{added, c.Families[0].ServiceCIDR}) {
			t.Errorf("got %v", got)
		}
		expectSilence(t, p.NS, server)
		if onHost {
			expectSilence(t, w.Host, server)
		}
		n.SetServiceRanges(t.Context(), nil, nil)
		netnstest.MustEcho(t, p.NS, "tcp", server)
		netnstest.MustEcho(t, w.Host, "tcp", server)
	}
}

func TestAHostNodeKeepsALANInsideItsRanges(t *testing.T) {
	for _, lan := range []struct{ network, bits string }{{"10.100.0.", "/24"}, {"10.244.7.", "/24"}, {"10.244.7.", "/16"},
		{"10.244.1.", "/24"}} {
		w := netnstest.New(t)
		c := hostConfig(t, w)
		c.RangesFixed = true
		n := up(t, c)
		p := attach(t, n, "node1")
		own, other := lan.network+"201", lan.network+"202"
		netnstest.AddVethPair(t, w.Host, "lan0", own+lan.bits, w.Internet, "lan1", other+lan.bits)
		n.Reconcile(t.Context())
		seenBy(t, w.Internet, netip.MustParseAddr(other), w.Host)
		seenBy(t, w.Host, netip.MustParseAddr(own), w.Internet)
		if prefixesContain(n.ServiceRanges(), netip.MustParseAddr(other)) {
			t.Errorf("%v: the data path drops packets to the LAN", lan)
		}
		netnstest.Run(t, w.Internet, "ip", "route", "add", p.addr.String(), "via", own)
		expectSilence(t, w.Internet, netnstest.ServeTCP(t, p.NS, "pod", p.addr.String()+":0").Addr.String())
		if shared := lan.network == "10.244.1."; hasFinding(n, "pods get their addresses from") != shared {
			t.Errorf("%v: got %v", lan, n.HostProblems())
		} else if !shared {
			seenBy(t, w.Internet, netip.MustParseAddr(other), p.NS)
		}
	}
}
