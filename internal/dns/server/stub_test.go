package server

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/corefile"
	"minato/test/kit/dnstest"
	"minato/test/kit/poll"
)

// withCorefile starts a server. In the Corefile, "; " is a new line, and SELF is the server's address.
func withCorefile(t *testing.T, text string) (*Server, string) {
	t.Helper()
	s, at := startServer(t, Config{Table: testTable(t, world())})
	applyCorefile(t, s, strings.ReplaceAll(text, "SELF", at))
	return s, at
}

func applyCorefile(t testing.TB, s *Server, text string) {
	t.Helper()
	c, err := corefile.Parse(strings.ReplaceAll(text, "; ", "\n"), nil, corefile.Environment{Domain: testZone.Domain})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Configure(c.Server); err != nil {
		t.Fatal(err)
	}
}

func TestAServerBlockMayForwardRewrittenNamesToTheClustersDNS(t *testing.T) {
	_, at := withCorefile(t, ". {; kubernetes cluster.local; }; "+
		"corp {; forward . SELF; rewrite name suffix .corp .default.svc.cluster.local answer auto; }")
	dnstest.WantA(t, dnstest.Exchange(t, "udp", at, dnstest.Question("web.corp.", mdns.TypeA)), "10.96.1.1")
}

// A stub domain's server may send all other names to the cluster's DNS, as Consul does with its recursors.
func TestLoopsAreLookedForInTheZoneOfTheForward(t *testing.T) {
	for _, text := range []string{"in.corp {; forward . STUB; }", ". {; forward In.Corp STUB; }",
		"corp {; forward in.corp STUB; }", "in.corp {; forward corp STUB; }"} {
		var back atomic.Pointer[string]
		stub := dnstest.Start(t, func(w mdns.ResponseWriter, q *mdns.Msg) {
			if q.Question[0].Qtype != mdns.TypeHINFO {
				dnstest.Answering("192.0.2.2", 60)(w, q)
			} else if name := q.Question[0].Name; !strings.HasSuffix(name, ".in.corp.") {
				t.Errorf("%s: the probe %s is outside the zone", text, name)
			} else if r, _, err := (&mdns.Client{Timeout: time.Minute}).Exchange(q, *back.Load()); err == nil {
				w.WriteMsg(r)
			}
		})
		s, at := withCorefile(t, strings.Replace(text, "STUB", stub.Addr.String(), 1))
		back.Store(&at)
		dnstest.Exchange(t, "udp", at, dnstest.Question("a.in.corp.", mdns.TypeA))
		poll.Until(t, "the loop to be found", func() bool {
			return !s.settings.Load().MatchRoute([]byte("\x02in\x04corp\x00")).Pool.HasUsableUpstream()
		})
	}
}

func TestACacheHasOnlyTheZonesOfItsServerBlock(t *testing.T) {
	u := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60))
	_, at := withCorefile(t, "corp {; cache 9; rewrite name a.corp a.example; forward . "+u.Addr.String()+"; }")
	for name, cached := range map[string]bool{"a.corp.": false, "b.corp.": true} {
		r := dnstest.Exchange(t, "udp", at, dnstest.Question(name, mdns.TypeA))
		if len(r.Answer) != 1 || (r.Answer[0].Header().Ttl <= 9) != cached {
			t.Errorf("%s: got %s; want the cache's TTL: %t", name, dnstest.Brief(r), cached)
		}
	}
}

func TestATemplateAnswersANYWithItsOwnType(t *testing.T) {
	_, at := withCorefile(t, `. {; template IN A {; answer "{{ .Name }} {{ .Type }} 192.0.2.9"; }; }`)
	dnstest.WantA(t, dnstest.Exchange(t, "udp", at, dnstest.Question("a.corp.", mdns.TypeANY)), "192.0.2.9")
}
