//go:build linux

package bgp_test

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"minato/internal/model"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/router"
)

const plain6 = web6 + "/128 via " + node6 + " IGP path=[64500] pref=100"

func (s *site) overIPv6() { s.session.Addr, s.neighbor.Addr = addr(router6), node6 }
func (s *site) internal() { s.session.PeerASN, s.config.ASN = nodeASN, nodeASN }

// distant puts another machine between the node and the router.
func (s *site) distant() {
	far := netnstest.NewNamespace(s.t, "far")
	netnstest.AddVethPair(s.t, s.routerNS, "far", "172.31.0.2/24", far, "lan", "172.31.0.1/24")
	netnstest.Shell(s.t, s.routerNS, "sysctl -qw net.ipv4.ip_forward=1")
	netnstest.Shell(s.t, far, "ip route add default via 172.31.0.2")
	netnstest.Shell(s.t, s.nodeNS, "ip route add 172.31.0.0/24 via "+router4)
	s.routerNS, s.session.Addr, s.session.MultiHop, s.neighbor.MultiHop = far, addr("172.31.0.1"), true, true
}

func TestEachFieldReachesTheRouter(t *testing.T) {
	t.Parallel()
	const via = web4 + "/32 via " + node4 + " IGP "
	for _, tt := range []struct {
		name     string
		edit     func(*site)
		want     []string
		neighbor string // a pattern for what the router says about the node
	}{
		{name: "the defaults", edit: func(*site) {}, want: []string{plain}},
		{name: "IPv6", edit: (*site).overIPv6, want: []string{plain6}},
		{name: "both families over IPv4", edit: func(s *site) { s.session.DualStack = true }, want: []string{plain, plain6}},
		{name: "both families over IPv6", edit: func(s *site) { s.overIPv6(); s.session.DualStack = true },
			want: []string{plain, plain6}},
		{name: "both families on a link without IPv4", edit: func(s *site) {
			s.overIPv6()
			netnstest.Shell(s.t, s.nodeNS, "ip -4 address flush dev eth0")
			s.session.DualStack, s.neighbor.IPv6Hops = true, true
		}, want: []string{web4 + "/32 via " + node6 + " IGP path=[64500] pref=100", plain6}},
		{name: "4-byte AS numbers", edit: func(s *site) {
			s.session.LocalASN, s.neighbor.ASN, s.session.PeerASN, s.config.ASN = 4200000001, 4200000001, 4200000002, 4200000002
		}, want: []string{via + "path=[4200000001] pref=100"}},
		{name: "any external AS number", edit: func(s *site) { s.session.PeerASN = 0 }, want: []string{plain}},
		{name: "iBGP", edit: (*site).internal, want: []string{via + "path=[] pref=100"}},
		{name: "iBGP has a local preference and no prepending", edit: func(s *site) {
			s.internal()
			s.ad.LocalPref, s.ad.ASPathPrependCount = 250, 2
		}, want: []string{via + "path=[] pref=250"}},
		{name: "eBGP has prepending and no local preference", edit: func(s *site) {
			s.ad.LocalPref, s.ad.ASPathPrependCount = 250, 2
		},
			want: []string{via + "path=[64500 64500 64500] pref=100"}},
		{name: "a password", edit: func(s *site) { s.session.Password, s.neighbor.Password = "sesame", "sesame" },
			want: []string{plain}},
		{name: "a password over IPv6", edit: func(s *site) {
			s.overIPv6()
			s.session.Password, s.neighbor.Password = "sesame", "sesame"
		}, want: []string{plain6}},
		{name: "another port", edit: func(s *site) { s.session.Port, s.config.Port = 1790, 1790 }, want: []string{plain}},
		{name: "a source address", edit: func(s *site) {
			netnstest.Shell(s.t, s.nodeNS, "ip address add 172.30.0.77/24 dev eth0")
			s.session.Source, s.neighbor.Addr = addr("172.30.0.77"), "172.30.0.77"
		}, want: []string{web4 + "/32 via 172.30.0.77 IGP path=[64500] pref=100"}},
		{name: "a device, as for a VRF", edit: func(s *site) {
			netnstest.Shell(s.t, s.nodeNS, "ip route add "+router4+"/32 dev lo") // only a socket that is bound to eth0 ignores it
			s.session.VRF = "eth0"
		}, want: []string{plain}},
		{name: "several hops", edit: (*site).distant, want: []string{plain}},
		{name: "communities", edit: func(s *site) {
			s.ad.Communities = []uint32{65535<<16 | 65281, 64500<<16 | 7}
			s.ad.LargeCommunities = [][3]uint32{{4200000001, 1, 2}}
		}, want: []string{plain + " 64500:7 65535:65281 4200000001:1:2"}},
		{name: "aggregation", edit: func(s *site) {
			s.session.DualStack, s.ad.AggregationLengthV4, s.ad.AggregationLengthV6 = true, 28, 112
			s.services = append(s.services, service("beside", "198.51.100.11"))
		}, want: []string{"198.51.100.0/28 via " + node4 + " IGP path=[64500] pref=100",
			"2001:db8::/112 via " + node6 + " IGP path=[64500] pref=100"}},
		{name: "no aggregate beyond the pool", edit: func(s *site) { s.ad.AggregationLengthV4 = 8 },
			want: []string{"198.51.100.0/24 via " + node4 + " IGP path=[64500] pref=100"}},
		{name: "several advertisements", edit: func(s *site) {
			s.internal()
			s.balancing.Pools[0].BGPAdvertisements = []model.BGPAdvertisement{{AggregationLengthV4: 32,
				Communities: []uint32{1<<16 | 1}},
				{AggregationLengthV4: 32, Communities: []uint32{1<<16 | 2, 1<<16 | 1}, LocalPref: 50}, {AggregationLengthV4: 24},
				{AggregationLengthV4: 25, Peers: []string{"another"}},
				{AggregationLengthV4: 26, Nodes: model.Selectors{{{Key: "rack"}}}},
				{AggregationLengthV4: 27, Services: model.Selectors{{{Key: "public"}}}}}
		}, want: []string{via + "path=[] pref=50 1:1 1:2", "198.51.100.0/24 via " + node4 + " IGP path=[] pref=100"}},
		{name: "a router ID", edit: func(s *site) { s.session.RouterID = addr("10.9.8.7") }, want: []string{plain},
			neighbor: `(Neighbor ID: +|remote router ID )10\.9\.8\.7`},
		{name: "a hold time", edit: func(s *site) { s.session.HoldTime = 42 * time.Second }, want: []string{plain},
			neighbor: `Hold timer: +[\d.]+/42|Hold time is 42`},
		{name: "no hold time", edit: func(s *site) { s.session.HoldTime, s.session.Keepalive = 0, 0 }, want: []string{plain},
			neighbor: `Hold timer: +[\d.]+/0|Hold time is 0`},
		{name: "graceful restart", edit: func(s *site) { s.session.GracefulRestart = true }, want: []string{plain},
			neighbor: `(?s)Neighbor capabilities.*Restart time: 120.*AF preserved: ipv4|IPv4 Unicast\(preserved\)`},
	} {
		t.Run(tt.name, func(t *testing.T) {
			forEachRouter(t, func(s *site, kind router.Kind) {
				tt.edit(s)
				s.start(kind)
				s.router.AwaitRoutes(tt.want...)
				s.awaitSession(fmt.Sprintf("^up=true bfd= routes=%d: $", len(tt.want)))
				s.awaitAnswer(showNeighbor[kind], tt.neighbor)
			})
		})
	}
}

func TestAnUnnumberedPeerGetsBothFamilies(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	netnstest.Shell(s.t, s.nodeNS, "ip address flush dev eth0")
	netnstest.Shell(s.t, s.nodeNS, "ip address add fe80::11/64 dev eth0")
	netnstest.Shell(s.t, s.routerNS, "ip address flush dev lan scope global")
	netnstest.Shell(s.t, s.routerNS, "sysctl -qw net.ipv6.conf.all.forwarding=1")
	s.session.Addr, s.session.Interface, s.neighbor.Interface = netip.Addr{}, "eth0", "lan"
	s.withBFD()
	s.start(router.FRR)
	const via = " via fe80::11 IGP path=[64500] pref=100"
	s.router.AwaitRoutes(web4+"/32"+via, web6+"/128"+via)
	s.awaitSession("^up=true bfd=up routes=2: $")
	poll.OK(s.t, func() error {
		return match("the kernel", netnstest.Shell(s.t, s.routerNS, "ip route show "+web4), "via inet6 fe80::11")
	})
}

func TestAPeerWithoutLongASNumbersGetsShortOnes(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.neighbor.Lines, s.ad.ASPathPrependCount = []string{"enable as4 off"}, 1
	s.start(router.BIRD)
	s.router.AwaitRoutes(web4 + "/32 via " + node4 + " IGP path=[64500 64500] pref=100")
}

func TestKeepalivesKeepASessionBeyondItsHoldTime(t *testing.T) {
	forEachRouter(t, func(s *site, kind router.Kind) {
		s.session.HoldTime, s.session.Keepalive = 6*time.Second, time.Second
		s.start(kind)
		before := s.awaitSession("^up=true")
		time.Sleep(7 * time.Second)
		if after := s.speaker.Sessions()[0]; after != before {
			s.t.Errorf("the session was %+v, and is %+v", before, after)
		}
	})
}

// slowerTimers is how the routers show a node that receives every 900 ms, and transmits every 700 ms x 6.
const slowerTimers = `Up .* 0\.900 +4\.200|` +
	`(?s)Status: up.*Remote timers:\s+Detect-multiplier: 6\s+Receive interval: 900ms\s+Transmission interval: 700ms`

func TestBFDComesUpWithItsTimers(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]func(*site){
		"one hop":      func(*site) {},
		"IPv6":         (*site).overIPv6,
		"passive":      func(s *site) { s.peer.BFD.Passive = true },
		"several hops": func(s *site) { s.distant(); s.peer.BFD.MinimumTTL = 60 }, // BIRD sends with a TTL of 64
		"ebgpMultiHop on one link": func(s *site) {
			s.session.MultiHop, s.neighbor.MultiHop, s.peer.BFD.MinimumTTL = true, true, 1
		},
	} {
		t.Run(name, func(t *testing.T) {
			forEachRouter(t, func(s *site, kind router.Kind) {
				s.withBFD()
				s.peer.BFD.ReceiveInterval, s.peer.BFD.TransmitInterval, s.peer.BFD.Multiplier = 900*time.Millisecond,
					700*time.Millisecond, 6
				if edit(s); kind == router.BIRD && s.neighbor.MultiHop {
					s.neighbor.Lines = []string{"source address " + s.session.Addr.String()}
				}
				s.start(kind)
				s.awaitSession("^up=true bfd=up routes=1: $")
				s.awaitAnswer(showBFD[kind], slowerTimers)
			})
		})
	}
}

func TestBFDIgnoresPacketsFromFurtherAwayThanTheMinimumTTL(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.withBFD()
	s.distant()
	s.peer.BFD.MinimumTTL = 255
	s.start(router.FRR)
	s.awaitAnswer(showBFD[router.FRR], "Status: init") // it hears the node, which does not confirm
	s.awaitSession("^up=true bfd=down")
	s.peer.BFD = &model.BFDProfile{ReceiveInterval: time.Second, TransmitInterval: time.Second,
		Multiplier: 3, MinimumTTL: 254}
	s.apply()
	s.awaitSession("^up=true bfd=up")
}

func TestManyRoutesWithManyCommunitiesFitIntoMessages(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.session.DualStack, s.services = true, nil
	const services = 1500
	for i := range services {
		s.services = append(s.services,
			service(fmt.Sprint("s", i), fmt.Sprintf("10.8.%d.%d", i/256, i%256), fmt.Sprintf("2001:db8::%x", i)))
	}
	for i := range uint32(200) {
		s.ad.Communities = append(s.ad.Communities, 1<<16|i)
	}
	s.start(router.BIRD)
	s.awaitAnswer("show route where source = RTS_BGP && bgp_community.len = 200 count", fmt.Sprint("Total: ", 2*services, " of"))
	s.services = slices.Delete(s.services, 1, services)
	s.apply()
	s.awaitAnswer("show route where source = RTS_BGP count", "Total: 2 of")
}
