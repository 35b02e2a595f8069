//go:build linux

package bgp_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"minato/internal/loadbalancer/announce/bgp"
	"minato/internal/model"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/router"
)

const drained = web4 + "/32 via " + node4 + " IGP path=[64500] pref=0 65535:0"

// withPolicyLocal gives the Service policy Local, an endpoint on node2, and one on node1 that edit changes.
func (s *site) withPolicyLocal(edit func(*model.Backend)) {
	web := service("web", web4)
	web.ExternalTrafficPolicy = model.Local
	slice := web.Slices[0]
	slice.Backends = append(slice.Backends, slice.Backends[0])
	slice.Backends[1].NodeName, slice.Backends[1].Addr = "node2", netip.MustParseAddrPort("10.244.2.2:80")
	edit(&slice.Backends[0])
	s.services = []*model.Service{web}
}

func TestRoutesFollowTheEndpointsOfTheNode(t *testing.T) {
	forEachRouter(t, func(s *site, kind router.Kind) {
		s.start(kind)
		for _, step := range []struct {
			edit func(*model.Backend)
			want []string
		}{
			{func(*model.Backend) {}, []string{plain}},
			{func(b *model.Backend) { b.Ready, b.Terminating = false, true }, []string{drained}},
			{func(b *model.Backend) { b.NodeName = "node2" }, nil},
			{func(*model.Backend) {}, []string{plain}},
		} {
			s.withPolicyLocal(step.edit)
			s.apply()
			s.router.AwaitRoutes(step.want...)
		}
	})
}

// BIRD logs what it receives, so the test need not catch the second in which the route has the community.
func TestOnlyAPlannedWithdrawalIsAnnouncedFirst(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		edit    func(*site)
		planned bool
	}{
		"the node is excluded":      {func(s *site) { s.node.ExcludedFromLoadBalancers = true }, true},
		"the node is not selected":  {func(s *site) { s.ad.Nodes = model.Selectors{{{Key: "rack"}}} }, true},
		"the advertisement is gone": {func(s *site) { s.balancing.Pools[0].BGPAdvertisements = nil }, true},
		"the peer is gone":          {func(s *site) { s.balancing.Peers = nil }, true},
		"the node stops":            {func(s *site) { s.speaker.SetLeaving(true) }, true},
		"the Service is gone":       {func(s *site) { s.services = nil }, false},
		"the pool is gone":          {func(s *site) { s.balancing.Pools = nil }, false},
		"the endpoint is gone":      {func(s *site) { s.withPolicyLocal(func(b *model.Backend) { b.NodeName = "node2" }) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			s.start(router.BIRD)
			s.router.AwaitRoutes(plain)
			tt.edit(s)
			s.apply()
			s.router.AwaitRoutes()
			if got := strings.Contains(s.router.Log(), "graceful shutdown of "+web4); got != tt.planned {
				t.Errorf("the router has seen the community: %t, want %t", got, tt.planned)
			}
		})
	}
}

func TestARouteWaitsForItsRules(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.held = true
	s.start(router.BIRD)
	s.awaitSession("^up=true bfd= routes=0")
	s.held = false
	s.apply()
	s.router.AwaitRoutes(plain)
}

func TestChangedAttributesNeedNoWithdrawalAndARefreshRepeatsThem(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.start(router.BIRD)
	s.router.AwaitRoutes(plain)
	s.ad.Communities = []uint32{1<<16 | 2}
	s.apply()
	s.router.AwaitRoutes(plain + " 1:2")
	s.awaitAnswer("reload in node1", "reloading")
	s.awaitAnswer(showNeighbor[router.BIRD], `Import updates: +3 .*\n +Import withdraws: +0 `)
}

// watchKernel returns a function that reports whether the router's kernel has lost a route since.
func (s *site) watchKernel() (lost func() bool) {
	poll.OK(s.t, func() error {
		return match("the kernel", netnstest.Shell(s.t, s.routerNS, "ip route show "+web4), node4)
	})
	return s.router.WatchKernel(web4 + "/32")
}

func TestASuccessorKeepsTheRoutesWithGracefulRestart(t *testing.T) {
	t.Parallel()
	for _, bfd := range []bool{false, true} {
		t.Run(fmt.Sprint("BFD ", bfd), func(t *testing.T) {
			forEachRouter(t, func(s *site, kind router.Kind) {
				up := "^up=true"
				if s.session.GracefulRestart = true; bfd {
					s.withBFD()
					up += " bfd=up"
				}
				s.services = append(s.services, service("deleted", "198.51.100.11"))
				s.router = router.Start(s.t, kind, s.routerNS, s.config)
				stop := s.startSpeaker(bgp.Config{HasSuccessor: func() bool { return true }})
				s.awaitSession(up)
				lost := s.watchKernel()

				s.services = s.services[:1]
				alone := make(chan struct{})
				s.startSpeaker(bgp.Config{PredecessorDone: alone})
				stop()
				time.Sleep(4 * time.Second) // longer than BFD would wait
				s.awaitSession("^up=false .*not connected yet")
				close(alone)
				s.awaitSession(up)
				s.router.AwaitRoutes(plain) // End-of-RIB has removed the other one
				if lost() {
					s.t.Error("the router's kernel has lost the route")
				}
			})
		})
	}
}

func TestARenamedPeerKeepsTheRoutes(t *testing.T) {
	t.Parallel()
	for _, gracefulRestart := range []bool{false, true} {
		t.Run(fmt.Sprint("graceful restart ", gracefulRestart), func(t *testing.T) {
			forEachRouter(t, func(s *site, kind router.Kind) {
				s.session.GracefulRestart = gracefulRestart
				s.start(kind)
				lost := s.watchKernel()
				s.peer.Name, s.ad.Communities = "renamed", []uint32{1<<16 | 2}
				s.apply()
				s.router.AwaitRoutes(plain + " 1:2")
				if lost() {
					s.t.Error("the router's kernel has lost the route")
				}

				s.services = nil
				s.apply()
				s.router.AwaitRoutes()
			})
		})
	}
}

func TestWhatStaysWhenTheProcessEnds(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ gracefulRestart, bfd, outlived, killed, stays bool }{
		{gracefulRestart: true, outlived: true, stays: true},
		{gracefulRestart: true, outlived: true, bfd: true},
		{gracefulRestart: true},
		{outlived: true},
		{killed: true},
		{killed: true, gracefulRestart: true, stays: true},
		{killed: true, gracefulRestart: true, bfd: true},
	} {
		t.Run(fmt.Sprintf("%+v", tt), func(t *testing.T) {
			forEachRouter(t, func(s *site, kind router.Kind) {
				up := "^up=true"
				if s.session.GracefulRestart = tt.gracefulRestart; tt.bfd {
					s.withBFD()
					up += " bfd=up"
				}
				s.router = router.Start(s.t, kind, s.routerNS, s.config)
				stop := s.startSpeaker(bgp.Config{ForwardsAfterExit: tt.outlived})
				s.awaitSession(up)
				s.router.AwaitRoutes(plain)
				if tt.bfd {
					s.awaitAnswer(showBFD[kind], `Up |Status: up`)
				}
				s.speaker.SetMuted(tt.killed)
				stop()
				s.awaitAnswer(showNeighbor[kind], "BGP state(: +| = )(Passive|Idle|Active)")
				if kind == router.FRR && tt.killed && tt.bfd { // it ignores BFD once it waits for a restart
					s.awaitAnswer(showBFD[kind], "Status: down")
					s.router.AwaitRoutes(plain)
				} else if tt.stays {
					s.router.AwaitRoutes(plain)
				} else {
					s.router.AwaitRoutes()
				}
			})
		})
	}
}

func TestAnotherBFDProfileKeepsTheSession(t *testing.T) {
	forEachRouter(t, func(s *site, kind router.Kind) {
		s.withBFD()
		s.start(kind)
		before := s.awaitSession("^up=true bfd=up")
		s.awaitAnswer(showBFD[kind], `Up |Status: up`)
		s.peer.BFD = &model.BFDProfile{ReceiveInterval: 900 * time.Millisecond,
			TransmitInterval: 700 * time.Millisecond, Multiplier: 6}
		s.apply()
		s.awaitAnswer(showBFD[kind], slowerTimers)
		if after := s.awaitSession("^up=true bfd=up"); !after.Since.Equal(before.Since) {
			s.t.Errorf("the session was %+v, and is %+v", before, after)
		}
	})
}
