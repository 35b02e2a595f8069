package server

import (
	"strings"
	"testing"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/corefile"
	"minato/internal/model"
	"minato/test/kit/dnstest"
)

// withDomains is withCorefile with the options of kubernetes, and with ExternalNames that point into the cluster.
func withDomains(t *testing.T, text string) string {
	t.Helper()
	c, err := corefile.Parse(strings.ReplaceAll(text, "; ", "\n"), nil, corefile.Environment{Domain: testZone.Domain})
	if err != nil {
		t.Fatal(err)
	}
	table := testTable(t, world().Edit(func(e *model.Editor) {
		for name, target := range map[string]string{"in": "web.default.svc.corp", "lost": "no.default.svc.corp",
			"ping": "pong.default.svc.corp", "pong": "ping.default.svc.cluster.local"} {
			e.SetService(&model.Service{Name: model.ServiceName{Namespace: "default", Name: name},
				Type: model.TypeExternalName, ExternalName: target})
		}
	}))
	table.SetOptions(c.Cluster)
	s, at := startServer(t, Config{Table: table})
	if err := s.Configure(c.Server); err != nil {
		t.Fatal(err)
	}
	return at
}

// The replies are those of CoreDNS: test/oracle/coredns has Corefiles of the same kinds. @ stands for ".default.svc.".
func TestEveryZoneOfKubernetesIsServed(t *testing.T) {
	upstream := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60))
	expand := strings.NewReplacer("@", ".default.svc.", "UP", "forward . "+upstream.Addr.String()).Replace
	const ptr, web, forwarded = "PTR 1.1.96.10.in-addr.arpa.", "NOERROR 10.96.1.1", "NOERROR 192.0.2.1"
	for text, replies := range map[string]map[string]string{
		". {; kubernetes corp cluster.local in-addr.arpa {; pods insecure; }; UP; }": {
			ptr:                            "NOERROR web@corp.",
			"A web@Corp.":                  web,
			"A web@cluster.local.":         web,
			"AAAA web@corp.":               "NOERROR, SOA corp.",
			"A no@corp.":                   "NXDOMAIN, SOA corp.",
			"SRV http.tcp.web@corp.":       "NOERROR web@corp., A web@corp.",
			"NS corp.":                     "NOERROR ns.dns.corp., A ns.dns.corp.",
			"TXT dns-version.corp.":        "NOERROR 1.1.0",
			"A 10-0-0-1.default.pod.corp.": "NOERROR 10.0.0.1",
			"A out@corp.":                  "NOERROR www.example.com. 192.0.2.1",
			"A in@corp.":                   "NOERROR web@corp. 10.96.1.1",
			"A in@cluster.local.":          "NOERROR web@corp. 10.96.1.1",
			"A lost@corp.":                 "NOERROR, SOA corp.",
			"A lost@cluster.local.":        "NOERROR no@corp.",
		},
		"cluster.local corp 10.0.0.0/8 {; kubernetes; }": {"A web@corp.": web, ptr: "NOERROR web@cluster.local."},
		". {; kubernetes local cluster.local a.cluster.local; }": {
			"A web@local.": web, "A web@cluster.local.": web, "A web@a.cluster.local.": web},
		". {; kubernetes cluster.local corp {; fallthrough corp; }; rewrite name a.test web@corp; UP; }": {
			"A www.corp.": forwarded, "A a.test.": web},
		"corp {; kubernetes corp in-addr.arpa; }; . {; kubernetes cluster.local in-addr.arpa; }": {
			"A in@cluster.local.": "NOERROR web@corp. 10.96.1.1", ptr: "NOERROR web@cluster.local."},
		// CoreDNS does not answer for cluster.local here.
		". {; kubernetes corp; }; a.corp {; UP; }": {
			"A web@corp.": web, "A web@cluster.local.": web, "A www.a.corp.": forwarded},
	} {
		at := withDomains(t, expand(text))
		for query, want := range replies {
			qtype, name, _ := strings.Cut(expand(query), " ")
			m := dnstest.Exchange(t, "udp", at, dnstest.Question(name, mdns.StringToType[qtype]))
			got := mdns.RcodeToString[m.Rcode]
			for _, rr := range m.Answer {
				got += " " + mdns.Field(rr, mdns.NumField(rr))
			}
			for _, rr := range append(m.Ns, m.Extra...) {
				got += ", " + mdns.Type(rr.Header().Rrtype).String() + " " + rr.Header().Name
			}
			if got != expand(want) {
				t.Errorf("%s: %s: got %q, want %q", text, query, got, expand(want))
			}
		}
	}
}

func TestLimitsHoldInAFurtherDomain(t *testing.T) {
	long, tooLong := strings.Repeat("long.", 30), strings.Repeat("long.", 46)
	at := withDomains(t, ". {; kubernetes cluster.local corp "+long+" "+tooLong+"; }")
	ask := func(network, name string, qtype uint16) *mdns.Msg {
		return dnstest.Exchange(t, network, at, dnstest.Question(name, qtype))
	}
	if m := ask("udp", "many.default.svc."+long, mdns.TypeSRV); !m.Truncated {
		t.Errorf("120 targets over UDP: got %v", m)
	}
	m := ask("tcp", "many.default.svc."+long, mdns.TypeSRV)
	if len(m.Answer) != 120 || len(m.Extra) == 0 {
		t.Errorf("120 targets over TCP: got %d, and %d addresses", len(m.Answer), len(m.Extra))
	}
	for _, rr := range m.Extra {
		if rr.Header().Name != strings.ReplaceAll(mdns.Field(rr, 1), ".", "-")+".many.default.svc."+long {
			t.Errorf("an address has the wrong name: %v", rr)
		}
	}
	if m := ask("tcp", "many.default.svc."+tooLong, mdns.TypeSRV); m.Rcode != mdns.RcodeServerFailure {
		t.Errorf("targets that are too long: got %v", m)
	}
	if m := ask("tcp", strings.Repeat("long.", 49)+"corp.", mdns.TypeA); m.Rcode != mdns.RcodeNameError {
		t.Errorf("a name that is too long for the cluster domain: got %v", m)
	}
	if m := ask("tcp", "ping.default.svc.cluster.local.", mdns.TypeA); len(m.Answer) != maxCNAMEChain+1 {
		t.Errorf("a loop of aliases: got %v", m)
	}
}
