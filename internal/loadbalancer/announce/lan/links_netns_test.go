//go:build linux

package lan

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
)

func run(t *testing.T, cfg Config) *Speaker {
	t.Helper()
	cfg.Node, cfg.Log = "node1", Log(t)
	s := New(cfg)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = s.Run(ctx) })
	t.Cleanup(func() { cancel(); running.Wait() })
	return s
}

// wantOwner waits until the kernel of a client has asked for an address, and learned that a link of the node has it.
func wantOwner(t *testing.T, client netns.NS, a netip.Addr, node netns.NS, link string) {
	t.Helper()
	if got, want := (link6{client: client}).known(t, a, patience), linkAddress(t, node, link); got != want {
		t.Fatalf("%s is at %q, want %s of %s", a, got, want, link)
	}
}

func onlyAt(s *model.Snapshot, links ...string) *model.Snapshot {
	return s.Edit(func(e *model.Editor) {
		l := *s.LoadBalancing
		l.Pools = slices.Clone(l.Pools)
		l.Pools[0].RestrictedByAdvertisements, l.Pools[0].L2Advertisements = true,
			[]model.L2Advertisement{{Interfaces: links}}
		e.SetLoadBalancing(&l)
	})
}

// The Node's address is on no link, as behind NAT. The link with the pool's network comes later, goes and comes again.
func TestAPoolOnASecondLinkIsReached(t *testing.T) {
	for _, tt := range []struct{ own, first, second, client, vip string }{
		{"203.0.113.11", "192.0.2.11/24", "198.51.100.11/24", "198.51.100.1/24", "198.51.100.200"},
		{"2001:db8:9::11", "2001:db8::11/64", "2001:db8:2::11/64", "2001:db8:2::1/64", "2001:db8:2::200"},
	} {
		t.Run(tt.vip, func(t *testing.T) {
			t.Parallel()
			node, client := netnstest.NewNamespace(t, "node"), netnstest.NewNamespace(t, "client")
			netnstest.AddVethPair(t, node, "eth0", tt.first, netnstest.NewNamespace(t, "other"), "lan0", "")
			vip, outside := netip.MustParseAddr(tt.vip), make(chan string, 10)
			s := run(t, Config{Netns: node, Addr: netip.MustParseAddr(tt.own),
				OnOutsideSubnet: func(_ []model.ServiceName, text string) { outside <- text }})
			Apply(t, s, World(vip, "web"), Nobody)
			select {
			case <-outside:
			case <-time.After(patience):
				t.Fatal("nothing says that no link has the network")
			}
			for range 2 {
				netnstest.AddVethPair(t, node, "eth1", tt.second, client, "lan0", tt.client)
				wantOwner(t, client, vip, node, "eth1")
				netnstest.Run(t, node, "ip", "link", "del", "eth1")
			}
		})
	}
}

// Both links are at one switch, and so each hears the other one.
func TestTwoLinksAtOneSwitchGiveOneAnswerAndNoConflict(t *testing.T) {
	l := link{node: netnstest.NewNamespace(t, "node"), client: netnstest.NewNamespace(t, "client")}
	netnstest.AddVethPair(t, l.node, "eth0", "198.51.100.11/24", l.client, "port0", "")
	netnstest.AddVethPair(t, l.node, "eth1", "192.0.2.11/24", l.client, "port1", "")
	for _, line := range []string{"link add lan0 up type bridge", "link set port0 master lan0",
		"link set port1 master lan0", "address add 192.0.2.1/24 dev lan0"} {
		netnstest.Run(t, l.client, append([]string{"ip"}, strings.Fields(line)...)...)
	}
	s := run(t, Config{Netns: l.node, Addr: netip.MustParseAddr("198.51.100.11"),
		OnConflict: func(_ []model.ServiceName, text string) { t.Errorf("conflict: %s", text) }})
	Apply(t, s, World(vip, "web"), Nobody)
	for range 5 {
		if from, _ := l.ask(t, vip, patience); net.HardwareAddr(from[:]).String() != linkAddress(t, l.node, "eth1") {
			t.Fatalf("answered by %x, which is not the link with the network", from)
		}
	}
	heard := l.listen(t)
	Apply(t, s, onlyAt(World(vip, "web"), "eth0", "eth1"), Nobody)
	for announcements := 0; announcements < 6; { // three rounds, and a conflict takes two
		p, ok := heard.next(t, patience)
		if !ok {
			t.Fatal("the announcements have ended")
		}
		if p.op == arpReply && p.targetMAC == Broadcast {
			announcements++
		}
	}
}

func TestWhichLinksAnswer(t *testing.T) {
	node := netnstest.NewNamespace(t, "node")
	peers := map[string]link{}
	for name, addr := range map[string]string{"eth0": "198.51.100.11/24", "vlan7": "", "cali0123456789a": ""} {
		peers[name] = link{node: node, client: netnstest.NewNamespace(t, "client")}
		netnstest.AddVethPair(t, node, name, addr, peers[name].client, "lan0", "192.0.2.1/24")
	}
	s := run(t, Config{Netns: node, Addr: netip.MustParseAddr("198.51.100.11")})
	want := func(answering ...string) {
		t.Helper()
		for _, name := range answering {
			if _, ok := peers[name].ask(t, vip, patience); !ok {
				t.Errorf("%s does not answer", name)
			}
		}
		for name, l := range peers {
			if slices.Contains(answering, name) {
				continue
			}
			if _, ok := l.ask(t, vip, 200*time.Millisecond); ok {
				t.Errorf("%s answers", name)
			}
		}
	}
	Apply(t, s, World(vip, "web"), Nobody)
	want("eth0", "vlan7")
	Apply(t, s, onlyAt(World(vip, "web"), "vlan7"), Nobody)
	want("vlan7")

	// A claim counts only where the address is announced, or its sender could silence the node.
	other, err := openSocket(peers["eth0"].client, mustLink(t, peers["eth0"].client, client), unix.ETH_P_ARP, arpFilter)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	if err := other.Send(Broadcast, newGratuitousARP(arpReply, vip, other.MAC).marshal()); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(200 * time.Millisecond); time.Now().Before(end); time.Sleep(time.Millisecond) {
		if !s.IsAnnounced(vip) {
			t.Fatal("a claim on another link has silenced the node")
		}
	}
}
