//go:build linux

// Package bgp_test checks what routers learn from the BGP speaker, in their own tables. The speaker runs in the
// test's process, and gets snapshots that the test has written; test/kernel/agent has the way from the API.
package bgp_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"regexp"
	"sync"
	"testing"
	"time"

	"minato/internal/apply/status"
	"minato/internal/loadbalancer/announce/bgp"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/router"
)

const (
	routerASN, nodeASN = 64501, 64500
	node4, node6       = "172.30.0.11", "fd00:30::11"
	router4, router6   = "172.30.0.1", "fd00:30::1"
	web4, web6         = "198.51.100.10", "2001:db8::10"
	// plain is the route of the default settings.
	plain = web4 + "/32 via " + node4 + " IGP path=[64500] pref=100"
)

var addr = netip.MustParseAddr

// site is a node and a router on one link, with settings that a test changes before it starts them.
type site struct {
	t                *testing.T
	nodeNS, routerNS netns.NS

	node      model.Node
	balancing model.LoadBalancing
	services  []*model.Service
	held      bool // no Service could be programmed
	config    router.Config

	// These point into the fields above.
	peer     *model.BGPPeer
	session  *model.BGPSession
	ad       *model.BGPAdvertisement
	neighbor *router.Neighbor

	router  *router.Router
	speaker *bgp.Speaker
}

// forEachRouter runs a test with BIRD and FRR, at the same time.
func forEachRouter(t *testing.T, test func(*site, router.Kind)) { forRouters(t, router.Kinds, test) }

func forRouters(t *testing.T, kinds []router.Kind, test func(*site, router.Kind)) {
	t.Parallel()
	for _, kind := range kinds {
		t.Run(string(kind), func(t *testing.T) {
			t.Parallel()
			test(newSite(t), kind)
		})
	}
}

func newSite(t *testing.T) *site {
	s := &site{t: t, nodeNS: netnstest.NewNamespace(t, "node"), routerNS: netnstest.NewNamespace(t, "router"),
		node:     model.Node{Name: "node1", Ready: true, Addrs: []netip.Addr{addr(node4), addr(node6)}},
		services: []*model.Service{service("web", web4, web6)},
		config:   router.Config{ASN: routerASN, Neighbors: []router.Neighbor{{Addr: node4, ASN: nodeASN}}}}
	s.balancing.Pools = []model.Pool{{Name: "routed", RestrictedByAdvertisements: true,
		Ranges: []model.AddrRange{prefixRange("198.51.100.0/24"), prefixRange("2001:db8::/64"),
			prefixRange("10.8.0.0/16")},
		BGPAdvertisements: []model.BGPAdvertisement{{AggregationLengthV4: 32, AggregationLengthV6: 128}}}}
	s.balancing.Peers = []model.BGPPeer{{Name: "top", Session: model.BGPSession{Addr: addr(router4), Port: 179,
		LocalASN: nodeASN, PeerASN: routerASN, HoldTime: 90 * time.Second, Keepalive: 30 * time.Second}}}
	s.peer, s.ad, s.neighbor = &s.balancing.Peers[0], &s.balancing.Pools[0].BGPAdvertisements[0], &s.config.Neighbors[0]
	s.session = &s.peer.Session
	for _, ns := range []netns.NS{s.nodeNS, s.routerNS} {
		netnstest.Shell(s.t, ns, "sysctl -qw net.ipv6.conf.default.accept_dad=0 net.ipv6.conf.all.accept_dad=0")
	}
	netnstest.AddVethPair(t, s.nodeNS, "eth0", node4+"/24", s.routerNS, "lan", router4+"/24")
	netnstest.Shell(s.t, s.nodeNS, "ip address add "+node6+"/64 dev eth0")
	netnstest.Shell(s.t, s.routerNS, "ip address add "+router6+"/64 dev lan")
	return s
}

func prefixRange(text string) model.AddrRange {
	return model.RangeFromPrefix(netip.MustParsePrefix(text))
}

// service has a ready endpoint of each family on node1.
func service(name string, addrs ...string) *model.Service {
	s := &model.Service{Name: model.ServiceName{Namespace: "default", Name: name}, Type: model.TypeLoadBalancer,
		Proxied: true}
	for _, text := range addrs {
		a := addr(text)
		s.LoadBalancerAddrs = append(s.LoadBalancerAddrs, a)
		s.Frontends = append(s.Frontends,
			model.Frontend{Kind: model.LoadBalancer, Addr: netip.AddrPortFrom(a, 80), Protocol: model.TCP})
		pod := map[bool]string{false: "10.244.1.2:80", true: "[fd00:244::2]:80"}[a.Is6()]
		s.Slices = append(s.Slices, &model.BackendSlice{Name: text, IPv6: a.Is6(), Backends: []model.Backend{
			{Addr: netip.MustParseAddrPort(pod), Protocol: model.TCP, NodeName: "node1", Ready: true, Serving: true}}})
	}
	return s
}

// withBFD gives both sides BFD. The node's timers are slow enough for a busy machine.
func (s *site) withBFD() {
	s.neighbor.BFD = true
	s.peer.BFD = &model.BFDProfile{ReceiveInterval: 300 * time.Millisecond,
		TransmitInterval: 300 * time.Millisecond, Multiplier: 10,
		MinimumTTL: 254}
}

// start starts the router and the speaker.
func (s *site) start(kind router.Kind) {
	s.t.Helper()
	s.router = router.Start(s.t, kind, s.routerNS, s.config)
	s.startSpeaker(bgp.Config{})
}

// startSpeaker starts a speaker with the present settings. It ends with stop, or with the test.
func (s *site) startSpeaker(cfg bgp.Config) (stop func()) {
	cfg.Node, cfg.Netns, cfg.Addrs = s.node.Name, s.nodeNS, s.node.Addrs
	cfg.Log = slog.New(slog.NewTextHandler(s.t.Output(), nil))
	speaker := bgp.New(cfg)
	ctx, cancel := context.WithCancel(context.Background())
	go speaker.Run(ctx)
	stop = sync.OnceFunc(func() { cancel(); <-speaker.Done() })
	s.t.Cleanup(func() { speaker.SetMuted(true); stop() }) // without the time for draining
	s.speaker = speaker
	s.apply()
	return stop
}

// apply gives the present settings to the speaker, as a snapshot that later edits do not change.
func (s *site) apply() {
	l, node := s.balancing, s.node
	l.Peers, l.Pools = append([]model.BGPPeer(nil), l.Peers...), append([]model.Pool(nil), l.Pools...)
	for i := range l.Pools {
		l.Pools[i].BGPAdvertisements = append([]model.BGPAdvertisement(nil), l.Pools[i].BGPAdvertisements...)
	}
	next := model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetLoadBalancing(&l)
		e.SetNode(&node)
		e.SetNode(&model.Node{Name: "node2", Ready: true})
		for _, svc := range s.services {
			e.SetService(svc)
		}
		e.SetComplete()
	})
	if err := s.speaker.Withdraw(s.t.Context(), next); err != nil {
		s.t.Fatal(err)
	}
	if err := s.speaker.Publish(s.t.Context(), next, func(model.ServiceName) bool { return s.held }); err != nil {
		s.t.Fatal(err)
	}
}

// awaitSession waits until the first session matches a pattern for text like "up=true bfd=up routes=1: REASON".
func (s *site) awaitSession(pattern string) (state status.BGPSession) {
	s.t.Helper()
	poll.OK(s.t, func() error {
		state = s.speaker.Sessions()[0]
		text := fmt.Sprintf("up=%t bfd=%s routes=%d: %s", state.Up, state.BFD, state.Routes, state.Reason)
		return match("the session", text, pattern)
	})
	return state
}

// awaitAnswer waits until the router's answer to the command for its kind matches a pattern.
func (s *site) awaitAnswer(command, pattern string) {
	s.t.Helper()
	poll.OK(s.t, func() error {
		text, err := s.router.Ask(command)
		if err != nil {
			return err
		}
		return match(command, text, pattern)
	})
}

func match(what, text, pattern string) error {
	if !regexp.MustCompile(pattern).MatchString(text) {
		return fmt.Errorf("%s does not match %q:\n%s", what, pattern, text)
	}
	return nil
}

// The commands that show details.
var (
	showNeighbor = map[router.Kind]string{router.BIRD: "show protocols all node1", router.FRR: "show bgp neighbors"}
	showBFD      = map[router.Kind]string{router.BIRD: "show bfd sessions", router.FRR: "show bfd peers"}
)
