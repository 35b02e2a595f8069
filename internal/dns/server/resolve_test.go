package server

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/test/kit/dnstest"
)

// TestResolveAgreesWithTheServer keeps the steps that explain takes in line with those of the server.
func TestResolveAgreesWithTheServer(t *testing.T) {
	upstream := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60))
	const cluster = "kubernetes cluster.local; forward . UP; "
	for _, text := range []string{
		". {; " + cluster + "}",
		". {; kubernetes cluster.local; }",
		". {; forward . UP; }; cluster.local {; kubernetes; }",
		". {; kubernetes cluster.local {; fallthrough; }; forward . UP; }",
		". {; rewrite name suffix .corp .default.svc.cluster.local answer auto; " + cluster + "}",
		". {; rewrite name www.example.com web.default.svc.cluster.local; " + cluster + "}",
		". {; rewrite name web.default.svc.cluster.local www.example.com; " + cluster + "}",
		". {; hosts {; 192.0.2.9 www.example.com web.corp; fallthrough; }; " + cluster + "}",
		". {; hosts {; 192.0.2.9 web.corp; }; " + cluster + "}",
		". {; template IN AAAA {; rcode NXDOMAIN; }; " + cluster + "}",
		". {; template IN A corp {; answer \"{{ .Name }} 60 IN CNAME web.default.svc.cluster.local.\"; }; " + cluster + "}",
		". {; acl cluster.local {; block net 127.0.0.0/8; }; " + cluster + "}",
		". {; rewrite type AAAA A; hosts {; 192.0.2.8 web.corp; 192.0.2.9 web.corp; }; " + cluster + "}",
		". {; acl {; block net 10.0.0.0/8; }; " + cluster + "}",
		". {; " + cluster + "}; corp {; hosts {; 192.0.2.9 web.corp; }; }",
	} {
		s, at := withCorefile(t, strings.ReplaceAll(text, "UP", upstream.Addr.String()))
		for _, name := range []string{"web.default.svc.cluster.local", "gone.default.svc.cluster.local",
			"out.default.svc.cluster.local", "web.corp", "gone.corp", "www.example.com"} {
			var want dns.Resolution
			for _, rr := range dnstest.Exchange(t, "tcp", at, dnstest.Question(name+".", mdns.TypeA)).Answer {
				want.AddRecord(rr)
			}
			got := s.Directives().Resolve(s.cfg.Table.View().Resolve, name, netip.MustParseAddr("127.0.0.1"))
			if got.NeedsUpstream {
				got.Addrs = []netip.Addr{netip.MustParseAddr("192.0.2.1")}
			}
			if !slices.Equal(got.Addrs, want.Addrs) {
				t.Errorf("%s\n%s: got %+v, but the server answers %v", text, name, got, want.Addrs)
			}
		}
	}
}
