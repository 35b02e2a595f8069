package server

import (
	"net/netip"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/sys/netns"
	"minato/test/kit/dnstest"
	"minato/test/kit/netnstest"
)

// In one-machine mode the resolver of the host may listen on its loopback only; ours asks from there.
func TestUpstreamsAreAskedFromTheirNamespace(t *testing.T) {
	ns, host := netnstest.NewNamespace(t, "node"), netns.NS{}
	u := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60)) // on loopback of the test's own namespace
	vip := netip.MustParseAddr("10.96.0.10")
	startServer(t, Config{Netns: ns, Addrs: []netip.Addr{vip}, Table: testTable(t, world()), Settings: asking(u),
		UpstreamNetns: host})
	conn, err := ns.DialContext(t.Context(), "udp", "10.96.0.10:53")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Minute))
	c := &mdns.Conn{Conn: conn}
	if err := c.WriteMsg(dnstest.Question("www.example.com.", mdns.TypeA)); err != nil {
		t.Fatal(err)
	}
	m, err := c.ReadMsg()
	if err != nil {
		t.Fatal(err)
	}
	dnstest.WantA(t, m, "192.0.2.1")
}

// The host cannot reach ClusterIPs and pods, so upstreams at such addresses are asked from the node.
func TestUpstreamsInTheClusterAreAskedFromTheNode(t *testing.T) {
	ns, host := netnstest.NewNamespace(t, "node"), netnstest.NewNamespace(t, "host")
	netnstest.Run(t, ns, "ip", "address", "add", "10.96.0.53/32", "dev", "lo")
	const consul = "10.96.0.53:8600"
	l, err := ns.Listen(t.Context(), "tcp", consul)
	if err != nil {
		t.Fatal(err)
	}
	dnstest.Serve(t, &mdns.Server{Listener: l, Handler: dnstest.Answering("192.0.2.1", 60)})
	_, at := startServer(t,
		Config{Netns: ns, Addrs: testZone.NameserverAddrs, Table: testTable(t, world()), UpstreamNetns: host,
			ClusterCIDRs: testZone.ReverseCIDRs, Settings: asking(&dnstest.Upstream{Addr: netip.MustParseAddrPort(consul)})})
	addrs, err := LookupAddrs(t.Context(), ns, netip.MustParseAddrPort(at), "db.consul.")
	if err != nil || len(addrs) != 1 {
		t.Errorf("got %v (%v), want one address", addrs, err)
	}
}
