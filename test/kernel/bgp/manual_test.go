//go:build linux

package bgp_test

import (
	"os"
	"strings"
	"testing"

	"minato/internal/loadbalancer/announce/bgp"
	"minato/test/kit/router"
)

func TestTheRoutersOfTheManual(t *testing.T) {
	page, err := os.ReadFile("../../../docs/guides/bgp.md")
	if err != nil {
		t.Fatal(err)
	}
	forEachRouter(t, func(s *site, kind router.Kind) {
		_, rest, found := strings.Cut(string(page), "```"+strings.ToLower(string(kind))+"\n")
		if !found {
			s.t.Fatal("the page has no configuration for this router")
		}
		s.config.Text, _, _ = strings.Cut(rest, "```")
		s.withBFD()
		s.session.GracefulRestart = true
		s.services = append(s.services, service("filtered", "10.8.0.1"))
		s.router = router.Start(s.t, kind, s.routerNS, s.config)
		stop := s.startSpeaker(bgp.Config{HasSuccessor: func() bool { return true }})
		s.awaitSession("^up=true bfd=up routes=2: $")
		s.router.AwaitRoutes(plain)
		lost := s.watchKernel()
		stop()
		s.ad.Communities = []uint32{1<<16 | 1}
		s.startSpeaker(bgp.Config{})
		s.awaitSession("^up=true bfd=up routes=2: $")
		s.router.AwaitRoutes(plain + " 1:1")
		if lost() {
			s.t.Error("the router's kernel has lost the route during an update")
		}
	})
}
