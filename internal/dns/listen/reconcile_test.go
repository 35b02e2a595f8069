package listen

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"time"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

func TestKeepRestoresRedirectsAndAddresses(t *testing.T) {
	ns := netnstest.NewNamespace(t, "node")
	state := func() string { return onLo(t, ns) + netnstest.Run(t, ns, "nft", "list", "ruleset") }
	empty := state()
	s, err := Open(t.Context(), Config{Netns: ns, Addrs: []netip.Addr{dnsAddr, netip.MustParseAddr("fd00:10::a")},
		Port: 53, UDPSocketsPerAddr: 1, SharedNetns: true, Log: discard})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { s.Reconcile(ctx); close(done) }()
	for _, change := range []string{"nft flush ruleset; ip address del 10.96.0.10/32 dev lo",
		"nft flush chain ip6 minato-dns output; ip address del fd00:10::a/128 dev lo"} {
		netnstest.Run(t, ns, "sh", "-ec", change)
		for deadline := time.Now().Add(poll.Timeout); ; time.Sleep(100 * time.Millisecond) {
			now := state()
			if strings.Count(now, "dnat to") == 8 && strings.Contains(now, "0.10/32") && strings.Contains(now, "::a/128") {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("after %s:\n%s", change, now)
			}
		}
	}
	cancel()
	<-done
	if err := s.Close(); err != nil || state() != empty {
		t.Errorf("after Close: %v\n%s", err, state())
	}
}
