//go:build linux

package bgp_test

import (
	"context"
	"strings"
	"syscall"
	"testing"
	"time"

	"minato/internal/loadbalancer/announce/bgp"
	"minato/test/kit/netnstest"
	"minato/test/kit/router"
)

func TestSettingsThatThePeerDoesNotKnowKeepTheSession(t *testing.T) {
	forRouters(t, router.AllKinds, func(s *site, kind router.Kind) {
		s.start(kind)
		s.router.AwaitRoutes(plain)
		before := s.awaitSession("^up=true")
		s.session.ConnectRetry, s.session.Keepalive = 7*time.Second, time.Second
		s.services = append(s.services, service("later", "198.51.100.11"))
		s.apply()
		s.router.AwaitRoutes(plain, strings.Replace(plain, ".10/", ".11/", 1))
		if after := s.speaker.Sessions()[0]; !after.Up || !after.Since.Equal(before.Since) {
			s.t.Errorf("the session was %+v, and is %+v", before, after)
		}
	})
}

// startInLine starts a speaker that gets its turn when the test sends to grant. It sends to done afterwards.
func (s *site) startInLine() (grant, done chan struct{}) {
	grant, done = make(chan struct{}), make(chan struct{}, 1)
	s.startSpeaker(bgp.Config{AcquireResetLock: func(ctx context.Context) func() {
		select {
		case <-grant:
		case <-ctx.Done():
		}
		return func() { done <- struct{}{} }
	}})
	s.router.AwaitRoutes(plain)
	s.awaitSession("^up=true")
	return grant, done
}

func TestASessionIsResetOnlyInItsNodesTurnAndTheNextNodeWaitsForIt(t *testing.T) {
	forRouters(t, router.AllKinds, func(s *site, kind router.Kind) {
		s.router = router.Start(s.t, kind, s.routerNS, s.config)
		grant, done := s.startInLine()
		s.session.DualStack = true
		s.apply()
		s.awaitSession("^up=true bfd= routes=1: .*waits until other nodes have their new sessions")
		s.router.AwaitRoutes(plain)
		grant <- struct{}{}
		<-done
		if now := s.speaker.Sessions()[0]; !now.Up || now.Routes != 2 || now.Reason != "" {
			s.t.Errorf("at the end of the turn, the session is %+v", now)
		}
		s.router.AwaitRoutes(plain, plain6)
	})
}

func TestASessionThatFailsWaitsForNoTurn(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.router = router.Start(t, router.BIRD, s.routerNS, s.config)
	_, done := s.startInLine()
	s.session.DualStack = true
	s.apply()
	s.router.Stop(syscall.SIGKILL)
	<-done
	s.router.Restart()
	s.router.AwaitRoutes(plain, plain6)
}

func TestTheLastNotificationStaysWhileThePeerRefusesConnections(t *testing.T) {
	forRouters(t, router.AllKinds, func(s *site, kind router.Kind) {
		s.session.LocalASN = 7
		s.start(kind)
		s.awaitSession("^up=false .*Bad Peer AS")
		s.router.Stop(syscall.SIGKILL)
		state := s.awaitSession("^up=false .*Bad Peer AS.*; since then: .*connection refused")
		if err := match("the last NOTIFICATION", state.Notification, "Bad Peer AS"); err != nil {
			s.t.Error(err)
		}
	})
}

func TestTheNextHopFollowsTheAddressOfTheLink(t *testing.T) {
	forRouters(t, router.AllKinds, func(s *site, kind router.Kind) {
		s.session.DualStack = true
		netnstest.Shell(s.t, s.nodeNS, "ip -6 address flush dev eth0 scope global")
		s.start(kind)
		before := s.awaitSession("^up=true bfd= routes=1: IPv6 routes are not sent")
		netnstest.Shell(s.t, s.nodeNS, "ip address add "+node6+"/64 dev eth0")
		s.router.AwaitRoutes(plain, plain6)
		if after := s.awaitSession("^up=true bfd= routes=2: $"); !after.Since.Equal(before.Since) {
			s.t.Errorf("the session was %+v, and is %+v", before, after)
		}
	})
}

func TestASessionWaitsForItsTurnUnlessThePeerHasAgreedToGracefulRestart(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.session.GracefulRestart, s.neighbor.Lines = true, []string{"graceful restart off"}
	s.router = router.Start(t, router.BIRD, s.routerNS, s.config)
	s.startInLine()
	s.session.DualStack = true
	s.apply()
	s.awaitSession("^up=true bfd= routes=1: .*waits until other nodes have their new sessions")
}
