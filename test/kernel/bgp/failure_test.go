//go:build linux

package bgp_test

import (
	"fmt"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"minato/internal/model"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/router"
)

func TestASessionThatIsDownSaysWhy(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name string
		edit func(*site)
		want string
	}{
		{"a wrong password", func(s *site) { s.session.Password, s.neighbor.Password = "sesame", "other" },
			"no answer from 172.30.0.1:179; the password may be wrong"},
		{"no password", func(s *site) { s.neighbor.Password = "other" }, "the peer may need a password"},
		{"a wrong port", func(s *site) { s.session.Port = 1790 }, "connect to 172.30.0.1:1790: connection refused"},
		{"a wrong peerASN", func(s *site) { s.session.PeerASN = 7 }, "the AS number 64501, but the BGPPeer expects 7"},
		{"a wrong myASN", func(s *site) { s.session.LocalASN = 7 }, "it expects another AS number from this node"},
		{"an internal peer where an external one is expected", func(s *site) { s.internal(); s.session.PeerASN = 0 },
			"dynamicASN is external"},
		{"an unknown neighbor", func(s *site) { s.neighbor.Addr = "172.30.0.99" }, "may not have the neighbor 172.30.0.11"},
		{"no route", func(s *site) { s.session.Addr = addr("203.0.113.1") }, "to 203.0.113.1: network is unreachable"},
		{"another node's source address", func(s *site) { s.session.Source = addr("172.30.0.12") },
			"the node does not have the sourceAddress 172.30.0.12"},
		{"a missing VRF", func(s *site) { s.session.VRF = "red" }, "use the interface red: no such device"},
		{"a missing interface", func(s *site) { s.session.Addr, s.session.Interface = netip.Addr{}, "eth7" },
			"use the interface eth7: no such device"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			forEachRouter(t, func(s *site, kind router.Kind) {
				tt.edit(s)
				s.start(kind)
				s.awaitSession("^up=false bfd= routes=0: .*" + tt.want)
				s.router.AwaitRoutes()
			})
		})
	}
}

func TestASessionThatWorksInPartSaysWhatIsMissing(t *testing.T) {
	t.Parallel()
	for want, edit := range map[string]func(*site){
		"IPv6 routes are not sent: the link with 172.30.0.11 has no address of this family": func(s *site) {
			s.session.DualStack = true
			netnstest.Shell(s.t, s.nodeNS, "ip -6 address flush dev eth0 scope global")
		},
		"the peer does not offer graceful restart": func(s *site) {
			s.session.GracefulRestart, s.neighbor.Lines = true, []string{"graceful restart off"}
		},
		"BFD does not come up at UDP port 3784": func(s *site) { s.withBFD(); s.neighbor.BFD = false },
		"another program has UDP port 3784": func(s *site) {
			s.withBFD()
			netnstest.ServeUDP(s.t, s.nodeNS, "bfdd", "0.0.0.0:3784")
		},
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			edit(s)
			s.start(router.BIRD)
			s.awaitSession("^up=true .*routes=1: " + want)
			s.router.AwaitRoutes(plain)
		})
	}
}

// A second router stays untouched while the first one fails in every way.
func TestAPeerThatRestartsOrFlapsGetsItsRoutesBackAndHarmsNoOther(t *testing.T) {
	forEachRouter(t, func(s *site, kind router.Kind) {
		other := netnstest.NewNamespace(s.t, "other")
		netnstest.AddVethPair(s.t, s.nodeNS, "eth1", "172.29.0.11/24", other, "lan", "172.29.0.1/24")
		steady := router.Start(s.t, router.BIRD, other,
			router.Config{ASN: routerASN, Neighbors: []router.Neighbor{{Addr: "172.29.0.11", ASN: nodeASN}}})
		second := *s.peer
		second.Name, second.Session.Addr = "steady", addr("172.29.0.1")
		s.session.HoldTime, s.session.ConnectRetry = 3*time.Second, time.Second
		s.balancing.Peers = append(s.balancing.Peers, second)
		s.start(kind)
		s.router.AwaitRoutes(plain)
		steady.AwaitRoutes(strings.Replace(plain, "172.30", "172.29", 1))
		before := s.speaker.Sessions()[1]

		for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
			s.router.Stop(signal)
			s.awaitSession("^up=false")
			s.router.Restart()
			s.router.AwaitRoutes(plain)
		}
		s.router.Signal(syscall.SIGSTOP)
		s.awaitSession("^up=false .*silent for the hold time of 3s")
		s.router.Signal(syscall.SIGCONT)
		for range 3 {
			up := s.awaitSession("^up=true")
			if _, err := s.router.Ask(map[router.Kind]string{router.BIRD: "restart node1", router.FRR: "clear bgp *"}[kind]); err != nil {
				s.t.Fatal(err)
			}
			poll.OK(s.t, func() error {
				if now := s.speaker.Sessions()[0]; now.Since.Equal(up.Since) {
					return fmt.Errorf("the session has not ended: %+v", now)
				}
				return nil
			})
		}
		s.router.AwaitRoutes(plain)
		if after := s.speaker.Sessions()[1]; !after.Up || !after.Since.Equal(before.Since) {
			s.t.Errorf("the other session was %+v, and is %+v", before, after)
		}
	})
}

func TestBFDEndsTheSessionWithAFrozenRouter(t *testing.T) {
	forEachRouter(t, func(s *site, kind router.Kind) {
		s.withBFD()
		s.start(kind)
		s.awaitSession("^up=true bfd=up")
		s.router.Signal(syscall.SIGSTOP)
		s.awaitSession("^up=false bfd=down .*BFD: no packet from the peer")
		s.router.Signal(syscall.SIGCONT)
		s.awaitSession("^up=true bfd=up")
		s.router.AwaitRoutes(plain)
	})
}

func TestTheRoutesOfAPeerAreNeitherUsedNorPassedOn(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.config.Routes = 100_000
	kernel := netnstest.Shell(s.t, s.nodeNS, "ip -4 route show table all")
	s.start(router.BIRD)
	before := s.awaitSession("^up=true")
	s.awaitAnswer(showNeighbor[router.BIRD], "1 imported, 100000 exported")
	s.services = append(s.services, service("later", "198.51.100.11"))
	s.apply()
	s.router.AwaitRoutes(plain, strings.Replace(plain, ".10/", ".11/", 1))
	if after := s.speaker.Sessions()[0]; !after.Since.Equal(before.Since) {
		t.Errorf("the session was %+v, and is %+v", before, after)
	}
	if now := netnstest.Shell(s.t, s.nodeNS, "ip -4 route show table all"); now != kernel {
		t.Errorf("the node's routes have changed:\n%s", netnstest.Diff(kernel, now))
	}
}

func TestOnlyBFDListensAndOnlyWhileAPeerNeedsIt(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	awaitSockets := func(flags, pattern string) {
		t.Helper()
		poll.OK(s.t, func() error { return match("ss", netnstest.Shell(s.t, s.nodeNS, "ss -H -n "+flags), pattern) })
	}
	s.peer.Nodes = model.Selectors{{{Key: "rack"}}}
	s.start(router.BIRD)
	if got := s.speaker.Sessions(); len(got) != 0 {
		t.Errorf("a node that no peer selects has the sessions %+v", got)
	}
	awaitSockets("-atuw", "^$")
	s.node.Labels = map[string]string{"rack": "a"}
	s.apply()
	s.router.AwaitRoutes(plain)
	awaitSockets("-ltuw", "^$")
	s.withBFD()
	s.apply()
	awaitSockets("-ltuw", `172\.30\.0\.11:3784`)
	s.balancing.Peers = nil
	s.apply()
	s.router.AwaitRoutes()
	awaitSockets("-ltuw", "^$")
}
