//go:build linux

package nodes

import (
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// send sends a datagram from a source address, which the namespace may have taken without permission.
func send(t *testing.T, from netns.NS, source netip.Addr, to net.Addr, text string) {
	t.Helper()
	c, err := from.ListenPacket(t.Context(), "udp", netip.AddrPortFrom(source, 0).String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.WriteTo([]byte(text), to); err != nil {
		t.Fatalf("from %s: %v", source, err)
	}
}

func TestAPodSendsFromItsOwnAddressesOnly(t *testing.T) {
	w := netnstest.New(t)
	n := up(t, dual(t, w, config(t, w, 2)))
	forger, forger6 := attach6(t, n, "node1")
	neighbour, neighbour6 := attach6(t, n, "node1")
	elsewhere, elsewhere6 := attach6(t, n, "192.168.0.12")
	server, server6 := attach6(t, n, "node1")
	for _, family := range []struct{ own, server, forged []netip.Addr }{
		{[]netip.Addr{forger.addr}, []netip.Addr{server.addr}, []netip.Addr{neighbour.addr, elsewhere.addr}},
		{[]netip.Addr{forger6}, []netip.Addr{server6}, []netip.Addr{neighbour6, elsewhere6}},
	} {
		others := []string{"172.30.0.11", "172.30.0.12", "172.30.0.1", "10.96.0.10", netnstest.RemoteAddr}
		if forgedFamily := family.own[0]; forgedFamily.Is6() {
			others = []string{"fd00:172:30::11", "fd00:172:30::12", "fd00:172:30::1", "fd00:10:96::a", farAddr6}
		}
		for _, a := range others {
			family.forged = append(family.forged, netip.MustParseAddr(a))
		}
		expectForgeriesDropped(t, forger.NS, server.NS, family.own[0], family.server[0], family.forged)
	}
}

func TestAPodOfAHostNodeSendsFromItsOwnAddressDespiteALooseRPFilter(t *testing.T) {
	w := netnstest.New(t)
	netnstest.Run(t, w.Host, "sysctl", "net.ipv4.conf.all.rp_filter=2")
	n := up(t, hostConfig(t, w))
	forger, neighbour, server := attach(t, n, "node1"), attach(t, n, "node1"), attach(t, n, "node1")
	expectForgeriesDropped(t, forger.NS, server.NS, forger.addr, server.addr,
		[]netip.Addr{neighbour.addr, netip.MustParseAddr(netnstest.RemoteAddr)})
}

func expectForgeriesDropped(t *testing.T, forger, server netns.NS, own, to netip.Addr, forged []netip.Addr) {
	t.Helper()
	c, err := server.ListenPacket(t.Context(), "udp", netip.AddrPortFrom(to, 0).String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, source := range forged {
		netnstest.Run(t, forger, "ip", "address", "add", singleIPPrefix(source).String(), "dev", "lo")
		netnstest.WaitForIPv6Addrs(t, forger)
		send(t, forger, source, c.LocalAddr(), "forged")
		// The honest datagram arrives after the forged one, so its arrival proves that the forged one was dropped.
		send(t, forger, own, c.LocalAddr(), "honest")
		b := make([]byte, 10)
		c.SetReadDeadline(time.Now().Add(poll.Timeout))
		if l, _, err := c.ReadFrom(b); err != nil || string(b[:l]) != "honest" {
			t.Errorf("from %s: got %q, %v", source, b[:l], err)
		}
		netnstest.Run(t, forger, "ip", "address", "delete", singleIPPrefix(source).String(), "dev", "lo")
	}
}

// linkLocal waits until the link-local address of a link is usable, and returns it.
func linkLocal(t *testing.T, ns netns.NS, link string) string {
	t.Helper()
	netnstest.WaitForIPv6Addrs(t, ns)
	for _, f := range strings.Fields(netnstest.Run(t, ns, "ip", "-6", "-br", "address", "show", "dev", link,
		"scope", "link")) {
		if p, err := netip.ParsePrefix(f); err == nil {
			return p.Addr().String()
		}
	}
	t.Fatalf("%s has no link-local address", link)
	return ""
}

func TestNeighbourDiscoveryWorksBetweenAPodAndItsNode(t *testing.T) {
	w := netnstest.New(t)
	n := up(t, dual(t, w, config(t, w, 1)))
	p, _ := attach6(t, n, "node1")
	node, link := nodeNetns(t, n, "node1"), podLinkName(p.id)
	s := netnstest.ServeTCP(t, p.NS, "s", net.JoinHostPort(linkLocal(t, p.NS, "eth0")+"%eth0", "0"))
	netnstest.MustEcho(t, node, "tcp", netip.AddrPortFrom(s.Addr.Addr().WithZone(link), s.Addr.Port()).String())

	// Duplicate address detection has no source address. The pod still has to learn that the node has this address.
	taken := linkLocal(t, node, link)
	netnstest.Run(t, p.NS, "sysctl", "net.ipv6.conf.eth0.accept_dad=1")
	netnstest.Run(t, p.NS, "ip", "address", "add", taken+"/64", "dev", "eth0")
	for deadline := time.Now().Add(poll.Timeout); !strings.Contains(netnstest.Run(t, p.NS, "ip", "-6", "address",
		"show", "dev", "eth0"), "dadfailed"); {
		if time.Now().After(deadline) {
			t.Fatal("the node does not defend its address")
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func TestAPodCannotTakeTheAddressOfANeighbour(t *testing.T) {
	w := netnstest.New(t)
	n := up(t, dual(t, w, config(t, w, 1)))
	forger, _ := attach6(t, n, "node1")
	victim, victim6 := attach6(t, n, "node1")
	client, _ := attach6(t, n, "node1")
	netnstest.Run(t, forger.NS, "sysctl", "net.ipv4.conf.eth0.arp_notify=1", "net.ipv6.conf.eth0.ndisc_notify=1",
		"net.ipv6.conf.eth0.keep_addr_on_down=1")
	for _, a := range []netip.Addr{victim.addr, victim6} {
		netnstest.Run(t, forger.NS, "ip", "address", "add", singleIPPrefix(a).String(), "dev", "eth0")
	}
	// When the link comes up again, it announces its addresses.
	netnstest.Run(t, forger.NS, "ip", "link", "set", "eth0", "down")
	netnstest.Run(t, forger.NS, "ip", "link", "set", "eth0", "up")
	netnstest.WaitForIPv6Addrs(t, forger.NS)
	for _, a := range []netip.Addr{victim.addr, victim6} {
		s := netnstest.ServeTCP(t, victim.NS, "victim", netip.AddrPortFrom(a, 0).String())
		netnstest.ServeTCP(t, forger.NS, "forger", s.Addr.String())
		for _, from := range []netns.NS{nodeNetns(t, n, "node1"), client.NS} {
			if got := netnstest.MustEcho(t, from, "tcp", s.Addr.String()); got.Name != "victim" {
				t.Errorf("%s answers at %s", got.Name, s.Addr)
			}
		}
	}
}
