//go:build linux

package relay

import (
	"bufio"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/internal/loadbalancer/announce/pass"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/test/kit/livenesstest"
	"minato/test/kit/netnstest"
)

// patience is how long anything may take on a busy machine.
const patience = time.Minute

// link is a client and two nodes on one LAN. node1 has the load balancer address itself, as if it had an endpoint.
type link struct {
	vip                  netip.Addr
	client, node1, node2 netns.NS
}

func newLink(t *testing.T, vip string) link {
	t.Helper()
	lan := netnstest.NewLAN(t)
	l := link{
		vip:    netip.MustParseAddr(vip),
		client: lan.AddMachine("client", "192.0.2.10/24", "2001:db8::10/64"),
		node1:  lan.AddMachine("node1", "192.0.2.11/24", "2001:db8::11/64"),
		node2:  lan.AddMachine("node2", "192.0.2.12/24", "2001:db8::12/64"),
	}
	netnstest.Run(t, l.node1, "ip", "address", "add", vip, "dev", "lo")
	netnstest.WaitForIPv6Addrs(t, l.node1)
	return l
}

// to makes the client send packets for the load balancer address to a node.
func (l link) to(t *testing.T, node netns.NS) {
	t.Helper()
	fields := strings.Fields(netnstest.Run(t, node, "ip", "-br", "link", "show", "eth0"))
	netnstest.Run(t, l.client, "ip", "neigh", "replace", l.vip.String(), "lladdr", fields[2], "dev", "eth0")
}

// announcedBy is a world in which the node announces the address.
func (l link) announcedBy(name string, node1 model.PeerState) *model.Snapshot {
	endpoint := model.Backend{Addr: netip.MustParseAddrPort("10.244.1.1:80"), Protocol: model.TCP, Ready: true,
		Serving: true}
	if l.vip.Is6() {
		endpoint.Addr = netip.MustParseAddrPort("[fd00::1]:80")
	}
	return livenesstest.WithPeers(model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetComplete()
		e.SetLoadBalancing(&model.LoadBalancing{Pools: []model.Pool{{Name: "default",
			Ranges: []model.AddrRange{{First: l.vip, Last: l.vip}}}}})
		e.SetService(&model.Service{
			Name: model.ServiceName{Namespace: "default", Name: "web"}, Type: model.TypeLoadBalancer,
			LoadBalancerAddrs: []netip.Addr{l.vip},
			Frontends: []model.Frontend{{Addr: netip.AddrPortFrom(l.vip, 80), Protocol: model.TCP,
				Kind: model.LoadBalancer}},
			Slices: []*model.BackendSlice{{IPv6: l.vip.Is6(), Backends: []model.Backend{endpoint}}},
		})
		for i, n := range []string{"node1", "node2"} {
			e.SetNode(&model.Node{Name: n, Ready: true, ExcludedFromLoadBalancers: n != name, Addrs: []netip.Addr{
				netip.MustParseAddr(fmt.Sprint("192.0.2.1", i+1)), netip.MustParseAddr(fmt.Sprint("2001:db8::1", i+1)),
			}})
		}
	}), []model.Peer{{NodeName: "node1", State: node1}, {NodeName: "node2"}})
}

// echo serves the address on node1: each line is sent back.
func (l link) echo(t *testing.T) {
	t.Helper()
	listener, err := l.node1.Listen(t.Context(), "tcp", netip.AddrPortFrom(l.vip, 80).String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() { // ends with the listener
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			go func() { defer c.Close(); _, _ = io.Copy(c, c) }()
		}
	}()
}

func ask(t *testing.T, c net.Conn, line string) {
	t.Helper()
	if err := c.SetDeadline(time.Now().Add(patience)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(c, line+"\n"); err != nil {
		t.Fatal(err)
	}
	if got, err := bufio.NewReader(c).ReadString('\n'); err != nil || got != line+"\n" {
		t.Fatalf("%q is answered by %q, %v", line, got, err)
	}
}

func (l link) relay(t *testing.T) *Relay {
	t.Helper()
	return l.relayOn(t, Config{Node: "node2", Netns: l.node2, Addr: netip.MustParseAddr("192.0.2.12")})
}

func (l link) relayOn(t *testing.T, node Config) *Relay {
	t.Helper()
	node.Log = slog.New(slog.NewTextHandler(t.Output(), nil))
	path, err := pass.New(pass.Config{Node: model.Node{Netns: node.Netns.Path()}, Log: node.Log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { path.Close() })

	node.EgressPath = path
	r, err := New(node)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })
	return r
}

func apply(t *testing.T, r *Relay, s *model.Snapshot) {
	t.Helper()
	if err := r.Withdraw(t.Context(), s); err != nil {
		t.Fatal(err)
	}
}

func TestAConnectionGoesOnWhenItsAddressMoves(t *testing.T) {
	for _, vip := range []string{"192.0.2.200", "2001:db8::200"} {
		t.Run(vip, func(t *testing.T) {
			l := newLink(t, vip)
			l.echo(t)
			l.to(t, l.node1)
			c, err := l.client.DialContext(t.Context(), "tcp", netip.AddrPortFrom(l.vip, 80).String())
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			ask(t, c, "through node1")
			r := l.relay(t)
			apply(t, r, l.announcedBy("node1", model.PeerHealthy))
			apply(t, r, l.announcedBy("node2", model.PeerHealthy))
			l.to(t, l.node2)
			ask(t, c, "through node2")

			after := l.relay(t) // of another process in the place of the first
			apply(t, after, l.announcedBy("node2", model.PeerHealthy))
			ask(t, c, "after a restart")
		})
	}
}

// A client that does not know yet that the address has moved sends datagrams to the old node.
func TestADatagramToTheOldNodeIsAnsweredByTheNewOne(t *testing.T) {
	for _, vip := range []string{"192.0.2.200", "2001:db8::200"} {
		t.Run(vip, func(t *testing.T) {
			l := newLink(t, vip) // node1 has the address now, node2 had it
			netnstest.ServeUDP(t, l.node1, "node1", netip.AddrPortFrom(l.vip, 80).String())
			r := l.relay(t)
			apply(t, r, l.announcedBy("node2", model.PeerHealthy))
			apply(t, r, l.announcedBy("node1", model.PeerHealthy))
			l.to(t, l.node2)
			if got := netnstest.MustEcho(t, l.client, "udp", netip.AddrPortFrom(l.vip, 80).String()); got.Name != "node1" {
				t.Errorf("answered by %+v", got)
			}
			// A pod of the old node has its endpoint from that node.
			pod := netnstest.NewNamespace(t, "pod")
			netnstest.AddVethPair(t, l.node2, "pod0", "10.244.2.1/24", pod, "eth0", "10.244.2.2/24")
			netnstest.Run(t, l.node2, "ip", "address", "add", "fd00:244::1/64", "dev", "pod0", "nodad")
			netnstest.Run(t, pod, "ip", "address", "add", "fd00:244::2/64", "dev", "eth0", "nodad")
			netnstest.Run(t, pod, "ip", "route", "add", "default", "via", "10.244.2.1")
			netnstest.Run(t, pod, "ip", "-6", "route", "add", "default", "via", "fd00:244::1")
			netnstest.Run(t, l.node2, "ip", "address", "add", vip, "dev", "lo")
			netnstest.WaitForIPv6Addrs(t, l.node2)
			netnstest.ServeUDP(t, l.node2, "node2", netip.AddrPortFrom(l.vip, 80).String())
			if got := netnstest.MustEcho(t, pod, "udp", netip.AddrPortFrom(l.vip, 80).String()); got.Name != "node2" {
				t.Errorf("a pod is answered by %+v", got)
			}
		})
	}
}

// Nodes learn of a move one after the other. Until then each may think that the other one has the address.
func TestADatagramArrivesAlthoughTwoNodesRelayItToEachOther(t *testing.T) {
	for _, vip := range []string{"192.0.2.200", "2001:db8::200"} {
		t.Run(vip, func(t *testing.T) {
			l := newLink(t, vip)
			netnstest.ServeUDP(t, l.node1, "node1", netip.AddrPortFrom(l.vip, 80).String())
			one, two := l.relayOn(t, Config{Node: "node1", Netns: l.node1, Addr: netip.MustParseAddr("192.0.2.11")}), l.relay(t)
			apply(t, one, l.announcedBy("node1", model.PeerHealthy))
			apply(t, one, l.announcedBy("node2", model.PeerHealthy))
			apply(t, two, l.announcedBy("node2", model.PeerHealthy))
			apply(t, two, l.announcedBy("node1", model.PeerHealthy))
			l.to(t, l.node1)
			if got := netnstest.MustEcho(t, l.client, "udp", netip.AddrPortFrom(l.vip, 80).String()); got.Name != "node1" {
				t.Errorf("answered by %+v", got)
			}
		})
	}
}

// relays returns the sets through which the kernel sends packets to another node.
func relays(r *Relay) (sets []string) {
	for _, elements := range newTables(r.tables.conn).installedElements {
		for _, e := range elements {
			if mapsToNode(e.setName) && e.setName != historyMap {
				sets = append(sets, e.setName)
			}
		}
	}
	return sets
}

func TestASilentNodeGetsPacketsOnlyForTheGracePeriod(t *testing.T) {
	l := newLink(t, "192.0.2.200")
	r, now := l.relay(t), time.Now()
	r.now = func() time.Time { return now }
	apply(t, r, l.announcedBy("node1", model.PeerHealthy))

	for _, step := range []struct {
		after time.Duration
		node1 model.PeerState
		want  string
	}{
		{0, model.PeerDead, "[stalled]"},
		{9 * time.Second, model.PeerNew, "[before]"},
		{0, model.PeerPartitioned, "[stalled]"},
		{10 * time.Second, model.PeerDead, "[]"},
		{0, model.PeerNew, "[]"}, // it may have rebooted
	} {
		now = now.Add(step.after)
		apply(t, r, l.announcedBy("node2", step.node1))
		if got := fmt.Sprint(relays(r)); got != step.want {
			t.Errorf("%+v: relays by %s", step, got)
		}
	}
}

func TestNoDatagramIsRelayedToASilentNode(t *testing.T) {
	l := newLink(t, "192.0.2.200")
	r := l.relay(t)
	apply(t, r, l.announcedBy("node2", model.PeerHealthy))
	apply(t, r, l.announcedBy("node1", model.PeerHealthy))
	if got := relays(r); !slices.Contains(got, udpAnnouncerMap) {
		t.Errorf("relays by %v", got)
	}

	apply(t, r, l.announcedBy("node1", model.PeerDead))
	if got := relays(r); slices.Contains(got, udpAnnouncerMap) {
		t.Errorf("relays to a dead node by %v", got)
	}
}

func TestANodeWhoseAgentIsGoneKeepsItsConnections(t *testing.T) {
	l := newLink(t, "192.0.2.200")
	r := l.relay(t)
	apply(t, r, l.announcedBy("node1", model.PeerHealthy))
	apply(t, r, l.announcedBy("node2", model.PeerStopped))
	if got := relays(r); !slices.Equal(got, []string{nextNodeMap}) {
		t.Errorf("relays by %v", got)
	}
}

// The old node no longer counts for the address, so its end does not change the announcement.
func TestNothingIsRelayedToADeletedNode(t *testing.T) {
	l := newLink(t, "192.0.2.200")
	r, moved := l.relay(t), l.announcedBy("node2", model.PeerHealthy)
	apply(t, r, l.announcedBy("node1", model.PeerHealthy))
	apply(t, r, moved)
	apply(t, r, moved.Edit(func(e *model.Editor) { e.DeleteNode("node1") }))
	if tables := netnstest.Run(t, l.node2, "nft", "list", "tables"); tables != "" {
		t.Errorf("the node has %s", tables)
	}
}

func TestTheTableOfTheLastProcessIsAdoptedAndAFlushedOneRestored(t *testing.T) {
	l := newLink(t, "192.0.2.200")
	l.echo(t)
	l.to(t, l.node1)
	c, err := l.client.DialContext(t.Context(), "tcp", "192.0.2.200:80")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	l.to(t, l.node2)

	last := l.relay(t)
	apply(t, last, l.announcedBy("node1", model.PeerHealthy))
	apply(t, last, l.announcedBy("node2", model.PeerHealthy))

	r := l.relay(t)
	apply(t, r, l.announcedBy("node2", model.PeerHealthy))
	ask(t, c, "after the upgrade")

	netnstest.Run(t, l.node2, "nft", "flush ruleset")
	apply(t, r, l.announcedBy("node2", model.PeerDead))
	ask(t, c, "after the next change")

	netnstest.Run(t, l.node2, "nft", "flush ruleset")
	r.Restore()
	ask(t, c, "after Restore")
}

func expectDrift(t *testing.T, r *Relay, event string, want bool) {
	t.Helper()
	if got, err := r.DetectDrift(t.Context()); got != want || err != nil {
		t.Fatalf("after %s, drift is %t, want %t; error: %v", event, got, want, err)
	}
}

// A repair would leave that chain alone, and so would never end.
func TestAnotherProgramsChainInTheTableIsNoDrift(t *testing.T) {
	l := newLink(t, "192.0.2.200")
	r := l.relay(t)
	apply(t, r, l.announcedBy("node1", model.PeerHealthy))
	apply(t, r, l.announcedBy("node2", model.PeerHealthy))

	netnstest.Run(t, l.node2, "nft", "add chain ip minato-relay debug; add rule ip minato-relay debug counter")
	expectDrift(t, r, "a new chain", false)

	netnstest.Run(t, l.node2, "nft", "insert rule ip minato-relay prerouting accept")
	expectDrift(t, r, "a new rule in the relay's chain", true)
}

func TestAFlushedSetIsRestored(t *testing.T) {
	l := newLink(t, "192.0.2.200")
	r, moved := l.relay(t), l.announcedBy("node2", model.PeerHealthy)
	apply(t, r, l.announcedBy("node1", model.PeerHealthy))
	apply(t, r, moved)

	for _, set := range []string{"set ip minato-relay moved", "map ip minato-relay before"} {
		before := netnstest.Run(t, l.node2, "nft", "list "+set)
		netnstest.Run(t, l.node2, "nft", "flush "+set)
		expectDrift(t, r, "a flush of "+set, true)

		apply(t, r, moved)
		expectDrift(t, r, "the repair", false)
		if after := netnstest.Run(t, l.node2, "nft", "list "+set); after != before {
			t.Errorf("got %s\nwant %s", after, before)
		}
	}

	r.now = func() time.Time { return time.Now().Add(time.Hour) }
	netnstest.Run(t, l.node2, "nft", "flush set ip minato-relay unsettled")
	expectDrift(t, r, "the expiry of an element", false)
}

func TestARepairWaitsForTheNodesAddress(t *testing.T) {
	l := newLink(t, "192.0.2.200")
	r, moved := l.relay(t), l.announcedBy("node2", model.PeerHealthy)
	apply(t, r, l.announcedBy("node1", model.PeerHealthy))
	apply(t, r, moved)

	netnstest.Run(t, l.node2, "sh", "-ec", "nft flush ruleset; ip address del 192.0.2.12/24 dev eth0")
	expectDrift(t, r, "the flush", true)
	apply(t, r, moved)

	netnstest.Run(t, l.node2, "ip", "address", "add", "192.0.2.12/24", "dev", "eth0")
	expectDrift(t, r, "a round without the address", true)
	apply(t, r, moved)

	expectDrift(t, r, "the repair", false)
	if got := relays(r); !slices.Equal(got, []string{nextNodeMap}) {
		t.Errorf("relays by %v", got)
	}
}
