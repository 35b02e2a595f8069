package server

import (
	"net/netip"
	"testing"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/corefile"
	"minato/internal/dns/directive"
	"minato/internal/dns/forward"
	"minato/test/kit/dnstest"
)

func TestTemplates(t *testing.T) {
	u := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60))
	_, at := configured(t, directive.Settings{
		Forward: []forward.Rule{{Zone: ".", Upstreams: []netip.AddrPort{u.Addr}}},
		Steps: chain("", corefile.Templates{
			{Zones: []string{"ip.example"}, Type: "A", Match: []string{`^ip-(?P<a>[0-9]+)-(?P<b>[0-9]+)\.ip\.example\.$`},
				Answers:    []string{"{{ .Name }} 60 IN A 192.0.{{ .Group.a }}.{{ .Group.b }}"},
				Additional: []string{"ns.{{ .Zone }} 60 IN A 192.0.2.53"}},
			{Zones: []string{"through.example"}, Type: "A", Match: []string{`^x\.`},
				Answers: []string{"{{ .Name }} 1 IN A 192.0.2.9"}, Fallthrough: []string{"."}},
			{Type: "AAAA", Zones: []string{"v4only.example"},
				Authority: []string{"v4only.example. 60 IN SOA ns.v4only.example. a.v4only.example. 1 2 3 4 5"}},
			{Type: "ANY", Zones: []string{"gone.example"}, Rcode: "NXDOMAIN"},
			{Type: "A", Zones: []string{"broken.example"}, Answers: []string{"{{ .Name }} no record"}},
			{Type: "A", Zones: []string{"missing.example"}, Answers: []string{"{{ .Name }} 1 IN A {{ .Group.nosuch }}"}},
		}),
	})
	for _, c := range []struct {
		name  string
		qtype uint16
		want  string
	}{
		{"ip-2-7.ip.example.", mdns.TypeA, "NOERROR | ip-2-7.ip.example. 60 IN A 192.0.2.7"},
		{"other.ip.example.", mdns.TypeA, "SERVFAIL"},
		{"x.through.example.", mdns.TypeA, "NOERROR | x.through.example. 1 IN A 192.0.2.9"},
		{"y.through.example.", mdns.TypeA, "NOERROR | y.through.example. 60 IN A 192.0.2.1"},
		{"www.v4only.example.", mdns.TypeAAAA, "NOERROR"},
		{"www.v4only.example.", mdns.TypeA, "NOERROR | www.v4only.example. 60 IN A 192.0.2.1"},
		{"a.gone.example.", mdns.TypeTXT, "NXDOMAIN"},
		{"a.broken.example.", mdns.TypeA, "SERVFAIL"},
		{"a.missing.example.", mdns.TypeA, "SERVFAIL"},
		{"www.example.com.", mdns.TypeA, "NOERROR | www.example.com. 60 IN A 192.0.2.1"},
		{"web.default.svc.cluster.local.", mdns.TypeA, "NOERROR | web.default.svc.cluster.local. 5 IN A 10.96.1.1"},
	} {
		if got := dnstest.Brief(dnstest.Exchange(t, "udp", at, dnstest.Question(c.name, c.qtype))); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
	m := dnstest.Exchange(t, "udp", at, dnstest.Question("ip-2-7.IP.example.", mdns.TypeA).SetEdns0(1232, false))
	if len(m.Extra) != 2 || m.Extra[0].Header().Name != "ns.ip.example." || m.IsEdns0() == nil || !m.Authoritative {
		t.Errorf("additional records and EDNS: %v", m)
	}
	m = dnstest.Exchange(t, "udp", at, dnstest.Question("www.v4only.example.", mdns.TypeAAAA))
	if len(m.Ns) != 1 {
		t.Errorf("authority: %v", m)
	}
}

func TestNamesInAnswersAreRewritten(t *testing.T) {
	u := dnstest.Start(t, func(w mdns.ResponseWriter, q *mdns.Msg) {
		m := new(mdns.Msg).SetReply(q)
		for _, text := range []string{q.Question[0].Name + " 60 IN CNAME real.inside.example.",
			"real.inside.example. 60 IN A 192.0.2.1"} {
			rr, err := mdns.NewRR(text)
			if err != nil {
				panic(err)
			}
			m.Answer = append(m.Answer, rr)
		}
		w.WriteMsg(m)
	})
	regex := func(s string) corefile.Match { return corefile.Match{Kind: corefile.MatchRegex, Text: s} }
	_, at := configured(t, directive.Settings{
		Forward: []forward.Rule{{Zone: ".", Upstreams: []netip.AddrPort{u.Addr}}},
		Steps: chain("", corefile.Rewrites{{Match: regex(`(.*)\.outside\.example`), To: "{1}.inside.example", Answers: []corefile.AnswerRewrite{
			{Match: regex(`(.*)\.inside\.example`), To: "{1}.outside.example"},
			{RewritesTarget: true, Match: regex(`(.*)\.inside\.example`), To: "{1}.outside.example"},
		}}}),
	})
	const want = "NOERROR | www.outside.example. 60 IN CNAME real.outside.example. | real.outside.example. 60 IN A 192.0.2.1"
	if got := dnstest.Brief(dnstest.Exchange(t, "udp", at, dnstest.Question("www.outside.example.", mdns.TypeA))); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

// The upstream leads every name to one below it.
func TestNamesInRepliesAreChangedBack(t *testing.T) {
	u := dnstest.Start(t, func(w mdns.ResponseWriter, q *mdns.Msg) {
		m, name := new(mdns.Msg).SetReply(q), q.Question[0].Name
		m.Answer = []mdns.RR{
			&mdns.CNAME{Hdr: mdns.RR_Header{Name: name, Rrtype: mdns.TypeCNAME, Class: mdns.ClassINET, Ttl: 60},
				Target: "a." + name},
			&mdns.A{Hdr: mdns.RR_Header{Name: "a." + name, Rrtype: mdns.TypeA, Class: mdns.ClassINET, Ttl: 60},
				A: []byte{192, 0, 2, 1}},
		}
		w.WriteMsg(m)
	})
	_, at := configured(t, directive.Settings{
		Forward: []forward.Rule{{Zone: ".", Upstreams: []netip.AddrPort{u.Addr}}},
		Steps: chain("", corefile.Rewrites{
			{Match: corefile.Match{Kind: corefile.MatchPrefix, Text: "two."}, To: "one.",
				RestoreNamesInReply: true, Continue: true},
			{Match: corefile.Match{Kind: corefile.MatchExact, Text: "one.example"}, To: "in.test"},
			{Match: corefile.Match{Kind: corefile.MatchSuffix, Text: ".suffix.example"}, To: ".in.test",
				RestoreNamesInReply: true},
			{Match: corefile.Match{Kind: corefile.MatchSubstring, Text: "-mid-"}, To: "-", RestoreNamesInReply: true},
			{Match: corefile.Match{Kind: corefile.MatchRegex, Text: `^(.*)\.regex\.example\.$`},
				To: "{1}.in.test", RestoreNamesInReply: true},
			{Match: corefile.Match{Kind: corefile.MatchSuffix, Text: ".half.example"}, To: ".in.test"},
		}),
	})
	for name, target := range map[string]string{
		"One.example.": "a.one.example.", "two.example.": "a.two.example.", "x.suffix.example.": "a.x.suffix.example.",
		"x-mid-y.example.": "a.x-mid-y.example.",
		"x.regex.example.": "a.x.regex.example.", "x.half.example.": "a.x.in.test.", "in.test.": "a.in.test.",
	} {
		want := "NOERROR | " + name + " 60 IN CNAME " + target + " | " + target + " 60 IN A 192.0.2.1"
		if got := dnstest.Brief(dnstest.Exchange(t, "udp", at, dnstest.Question(name, mdns.TypeA))); got != want {
			t.Errorf("%s:\ngot  %s\nwant %s", name, got, want)
		}
	}
}

func TestNamesThatAForwardExceptsGoTheNextWay(t *testing.T) {
	general, stub := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60)), dnstest.Start(t, dnstest.Answering("192.0.2.2", 60))
	_, at := configured(t, directive.Settings{Forward: []forward.Rule{
		{Zone: "corp.example", Upstreams: []netip.AddrPort{stub.Addr}, Except: []string{"www.corp.example"}},
		{Zone: ".", Upstreams: []netip.AddrPort{general.Addr}, Except: []string{"secret.example"}},
	}})
	for name, want := range map[string]string{
		"a.corp.example.":   "NOERROR | a.corp.example. 60 IN A 192.0.2.2",
		"www.corp.example.": "NOERROR | www.corp.example. 60 IN A 192.0.2.1", "a.secret.example.": "REFUSED",
	} {
		if got := dnstest.Brief(dnstest.Exchange(t, "udp", at, dnstest.Question(name, mdns.TypeA))); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}
