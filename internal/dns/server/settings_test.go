package server

import (
	"net/netip"
	"strings"
	"testing"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/corefile"
	"minato/internal/dns/directive"
	"minato/internal/dns/forward"
	"minato/test/kit/dnstest"
)

func configured(t *testing.T, c directive.Settings) (*Server, string) {
	t.Helper()
	s, at := startServer(t, Config{Table: testTable(t, world())})
	if err := s.Configure(c); err != nil {
		t.Fatal(err)
	}
	return s, at
}

func chain(server string, p directive.Plugin) []directive.Step {
	return []directive.Step{{ServerZone: server, Plugin: p}}
}

func TestNamesOfAStubDomainGoToItsUpstream(t *testing.T) {
	general, stub := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60)), dnstest.Start(t, dnstest.Answering("192.0.2.2", 60))
	_, at := configured(t, directive.Settings{Forward: []forward.Rule{
		{Zone: ".", Upstreams: []netip.AddrPort{general.Addr}},
		{ServerZone: "Corp.Example.", Zone: ".", Upstreams: []netip.AddrPort{stub.Addr}},
	}})
	for name, want := range map[string]string{
		"www.example.com.": "192.0.2.1", "corp.example.": "192.0.2.2", "a.CORP.example.": "192.0.2.2",
		"xcorp.example.": "192.0.2.1",
	} {
		dnstest.WantA(t, dnstest.Exchange(t, "udp", at, dnstest.Question(name, mdns.TypeA)), want)
	}
}

func TestNewSettingsCountAtOnceAndFormerAnswersDoNot(t *testing.T) {
	a, b := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60)), dnstest.Start(t, dnstest.Answering("192.0.2.2", 60))
	s, at := configured(t, directive.Settings{Forward: []forward.Rule{{Zone: ".", Upstreams: []netip.AddrPort{a.Addr}}}})
	dnstest.WantA(t, dnstest.Exchange(t, "udp", at, dnstest.Question("www.example.com.", mdns.TypeA)), "192.0.2.1")
	if err := s.Configure(directive.Settings{Forward: []forward.Rule{{Zone: ".", Upstreams: []netip.AddrPort{b.Addr}}}}); err != nil {
		t.Fatal(err)
	}
	dnstest.WantA(t, dnstest.Exchange(t, "udp", at, dnstest.Question("www.example.com.", mdns.TypeA)), "192.0.2.2")
	if err := s.Configure(directive.Settings{}); err != nil {
		t.Fatal(err)
	}
	if m := dnstest.Exchange(t, "udp", at, dnstest.Question("www.example.com.", mdns.TypeA)); m.Rcode != mdns.RcodeRefused ||
		m.RecursionAvailable {
		t.Errorf("without upstreams: %v", m)
	}
}

func TestSettingsThatCannotBeUsedChangeNothing(t *testing.T) {
	u := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60))
	s, at := configured(t, directive.Settings{Forward: []forward.Rule{{Zone: ".", Upstreams: []netip.AddrPort{u.Addr}}}})
	for _, bad := range []directive.Settings{
		{Forward: []forward.Rule{{Zone: "a..b"}}}, {Steps: chain("", corefile.Rewrites{{Field: corefile.RewriteType, From: "A", To: "NOSUCH"}})},
		{Steps: chain("", corefile.Rewrites{{Match: corefile.Match{Kind: corefile.MatchRegex, Text: "("}}})}, {Steps: chain("", corefile.Templates{{Type: "A", Answers: []string{"{{"}}})},
		{Steps: chain("", corefile.Rewrites{{Field: corefile.RewriteRcode, From: "NXDOMAIN", To: "NOSUCH"}})},
		{Forward: []forward.Rule{{Zone: ".", Except: []string{"a..b"}}}},
		{Steps: chain("", corefile.HostsLists{{Addrs: map[string][]netip.Addr{"a..b": nil}}})}, {Steps: chain("a..b", corefile.HostsLists{})},
	} {
		if s.Configure(bad) == nil {
			t.Errorf("%+v was taken", bad)
		}
	}
	dnstest.WantA(t, dnstest.Exchange(t, "udp", at, dnstest.Question("www.example.com.", mdns.TypeA)), "192.0.2.1")
}

func TestHosts(t *testing.T) {
	addr := netip.MustParseAddr
	u := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60))
	hosts := corefile.Hosts{TTL: 3600, Addrs: map[string][]netip.Addr{"Db.internal": {addr("192.0.2.7"), addr("2001:db8::7")}},
		Fallthrough: []string{"."}}
	s, at := configured(t, directive.Settings{Steps: chain("", corefile.HostsLists{hosts}),
		Forward: []forward.Rule{{Zone: ".", Upstreams: []netip.AddrPort{u.Addr}}}})
	for _, c := range []struct {
		name  string
		qtype uint16
		want  string
	}{
		{"DB.internal.", mdns.TypeA, "NOERROR | DB.internal. 3600 IN A 192.0.2.7"},
		{"db.internal.", mdns.TypeAAAA, "NOERROR | db.internal. 3600 IN AAAA 2001:db8::7"},
		{"db.internal.", mdns.TypeMX, "NOERROR"},
		{"7.2.0.192.in-addr.arpa.", mdns.TypePTR, "NOERROR | 7.2.0.192.in-addr.arpa. 3600 IN PTR db.internal."},
		{"www.example.com.", mdns.TypeA, "NOERROR | www.example.com. 60 IN A 192.0.2.1"},
		{"web.default.svc.cluster.local.", mdns.TypeA, "NOERROR | web.default.svc.cluster.local. 5 IN A 10.96.1.1"},
	} {
		if got := dnstest.Brief(dnstest.Exchange(t, "udp", at, dnstest.Question(c.name, c.qtype))); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
	q := dnstest.Question("db.internal.", mdns.TypeA)
	q.Truncated = true
	if m := dnstest.Exchange(t, "udp", at, q); m.Truncated || len(m.Answer) != 1 {
		t.Errorf("a whole reply has the client's flag TC: %v", m)
	}
	hosts.Fallthrough = []string{"cluster.local"}
	if err := s.Configure(directive.Settings{Steps: chain("", corefile.HostsLists{hosts})}); err != nil {
		t.Fatal(err)
	}
	if got := dnstest.Brief(dnstest.Exchange(t, "udp", at, dnstest.Question("www.example.com.", mdns.TypeA))); got != "SERVFAIL" {
		t.Errorf("a name that is not listed and must not fall through: %s", got)
	}
	if got := dnstest.Brief(dnstest.Exchange(t, "udp", at, dnstest.Question("web.default.svc.cluster.local.", mdns.TypeA))); !strings.HasPrefix(
		got, "NOERROR |") {
		t.Errorf("a name of the zone that falls through: %s", got)
	}
}

func TestANameIsLookedForInEveryListOfItsServerBlock(t *testing.T) {
	addr := netip.MustParseAddr
	list := func(name, a string, more corefile.Hosts) corefile.Hosts {
		more.TTL, more.Addrs = 60, map[string][]netip.Addr{name: {addr(a)}}
		return more
	}
	one, two := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60)), dnstest.Start(t, dnstest.Answering("192.0.2.2", 60))
	_, at := configured(t, directive.Settings{
		Forward: []forward.Rule{{Zone: ".", Upstreams: []netip.AddrPort{one.Addr}},
			{ServerZone: "corp.example", Zone: ".", Upstreams: []netip.AddrPort{two.Addr}}},
		Steps: append(chain("", corefile.HostsLists{
			list("a.example", "192.0.2.10", corefile.Hosts{}),
			list("b.example.org", "192.0.2.11",
				corefile.Hosts{Zones: []string{"example.org"}, Fallthrough: []string{"example.org"}}),
		}), chain("corp.example", corefile.HostsLists{
			list("c.corp.example", "192.0.2.12", corefile.Hosts{Fallthrough: []string{"."}, NoReverse: true}),
		})...),
	})
	for name, want := range map[string]string{
		"a.example.":     "NOERROR | a.example. 60 IN A 192.0.2.10",
		"b.example.org.": "NOERROR | b.example.org. 60 IN A 192.0.2.11",
		"x.example.":     "SERVFAIL", "x.example.org.": "NOERROR | x.example.org. 60 IN A 192.0.2.1",
		"c.corp.example.": "NOERROR | c.corp.example. 60 IN A 192.0.2.12",
		"x.corp.example.": "NOERROR | x.corp.example. 60 IN A 192.0.2.2",
	} {
		if got := dnstest.Brief(dnstest.Exchange(t, "udp", at, dnstest.Question(name, mdns.TypeA))); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
	if got := dnstest.Brief(dnstest.Exchange(t, "udp", at,
		dnstest.Question("10.2.0.192.in-addr.arpa.",
			mdns.TypePTR))); got != "NOERROR | 10.2.0.192.in-addr.arpa. 60 IN PTR a.example." {
		t.Errorf("the name of an address: %s", got)
	}
}

func TestAWildcardStandsForNamesWithoutAnAddressOfThatFamily(t *testing.T) {
	addr := netip.MustParseAddr
	_, at := configured(t, directive.Settings{Steps: chain("", corefile.HostsLists{{TTL: 60, Addrs: map[string][]netip.Addr{
		"*.example": {addr("192.0.2.10"), addr("2001:db8::10")}, "own.example": {addr("192.0.2.11")},
	}}})})
	for _, c := range []struct {
		name  string
		qtype uint16
		want  string
	}{
		{"any.example.", mdns.TypeA, "NOERROR | any.example. 60 IN A 192.0.2.10"},
		{"own.example.", mdns.TypeA, "NOERROR | own.example. 60 IN A 192.0.2.11"},
		{"own.example.", mdns.TypeAAAA, "NOERROR | own.example. 60 IN AAAA 2001:db8::10"},
		{"a.b.example.", mdns.TypeA, "SERVFAIL"},
		{"example.", mdns.TypeA, "SERVFAIL"},
		{"10.2.0.192.in-addr.arpa.", mdns.TypePTR, "REFUSED"},
	} {
		if got := dnstest.Brief(dnstest.Exchange(t, "udp", at, dnstest.Question(c.name, c.qtype))); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestAListOfAZoneHasNoOtherNames(t *testing.T) {
	addrs := []netip.Addr{netip.MustParseAddr("192.0.2.10")}
	_, at := configured(t, directive.Settings{Steps: chain("", corefile.HostsLists{{
		Zones: []string{"corp.example"}, TTL: 60,
		Addrs: map[string][]netip.Addr{"www.corp.example": addrs, "www.example": addrs},
	}})})
	if got := dnstest.Brief(dnstest.Exchange(t, "udp", at,
		dnstest.Question("10.2.0.192.in-addr.arpa.",
			mdns.TypePTR))); got != "NOERROR | 10.2.0.192.in-addr.arpa. 60 IN PTR www.corp.example." {
		t.Errorf("the names of the address: %s", got)
	}
	if got := dnstest.Brief(dnstest.Exchange(t, "udp", at, dnstest.Question("www.example.", mdns.TypeA))); got != "REFUSED" {
		t.Errorf("a name outside the zone: %s", got)
	}
}

func TestRewrites(t *testing.T) {
	u := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60))
	_, at := configured(t, directive.Settings{
		Forward: []forward.Rule{{Zone: ".", Upstreams: []netip.AddrPort{u.Addr}}},
		Steps: chain("", corefile.Rewrites{
			{Match: corefile.Match{Kind: corefile.MatchExact, Text: "shop.example.com"}, To: "web.default.svc.cluster.local"},
			{Match: corefile.Match{Kind: corefile.MatchSuffix, Text: ".cluster.example"}, To: ".cluster.local"},
			{Match: corefile.Match{Kind: corefile.MatchPrefix, Text: "old-"}, To: "new-"},
			{Match: corefile.Match{Kind: corefile.MatchSubstring, Text: "-mid-"}, To: "-middle-"},
			{Match: corefile.Match{Kind: corefile.MatchRegex, Text: `^(.*)\.(.*)\.stage\.example\.com\.$`}, To: "{1}.{2}.svc.cluster.local"},
			{Field: corefile.RewriteTTL, Match: corefile.Match{Kind: corefile.MatchSuffix, Text: ".slow.example"},
				TTLRange: [2]int{300, 600}},
			{Field: corefile.RewriteTTL, Match: corefile.Match{Kind: corefile.MatchExact, Text: "fast.example"},
				TTLRange: [2]int{0, 7}, Continue: true},
			{Match: corefile.Match{Kind: corefile.MatchExact, Text: "fast.example"}, To: "www.example.com"},
			{Field: corefile.RewriteRcode, Match: corefile.Match{Kind: corefile.MatchPrefix, Text: "quiet."}, From: "NXDOMAIN", To: "NOERROR", Continue: true},
			{Match: corefile.Match{Kind: corefile.MatchExact, Text: "quiet.example"}, To: "nothere.default.svc.cluster.local"},
			{Field: corefile.RewriteType, From: "ANY", To: "HINFO"},
		}),
	})
	for _, network := range []string{"udp", "tcp"} {
		for name, want := range map[string]string{
			"Shop.Example.com.":                    "NOERROR | Shop.Example.com. 5 IN A 10.96.1.1",
			"web.default.svc.cluster.example.":     "NOERROR | web.default.svc.cluster.example. 5 IN A 10.96.1.1",
			"nothere.default.svc.cluster.example.": "NXDOMAIN",
			"old-name.example.com.":                "NOERROR | old-name.example.com. 60 IN A 192.0.2.1",
			"a-mid-b.example.com.":                 "NOERROR | a-mid-b.example.com. 60 IN A 192.0.2.1",
			"WEB.default.stage.example.com.":       "NOERROR | WEB.default.stage.example.com. 5 IN A 10.96.1.1",
			"www.slow.example.":                    "NOERROR | www.slow.example. 300 IN A 192.0.2.1",
			"fast.example.":                        "NOERROR | fast.example. 7 IN A 192.0.2.1",
			"quiet.example.":                       "NOERROR",
			"web.default.svc.cluster.local.":       "NOERROR | web.default.svc.cluster.local. 5 IN A 10.96.1.1",
		} {
			if got := dnstest.Brief(dnstest.Exchange(t, network, at, dnstest.Question(name, mdns.TypeA))); got != want {
				t.Errorf("%s over %s: got %s, want %s", name, network, got, want)
			}
		}
	}
	m := dnstest.Exchange(t, "udp", at, dnstest.Question("many.default.svc.cluster.example.", mdns.TypeA))
	if m.Compress = true; !m.Truncated || m.Len() > 512 || len(m.Answer) == 0 {
		t.Errorf("a large reply under another name: %d answers in %d bytes, truncated %t", len(m.Answer), m.Len(),
			m.Truncated)
	}
}

func TestOnlyClientsOfTheClusterAreAnswered(t *testing.T) {
	s, err := New(Config{Table: testTable(t, world()), Addrs: testZone.NameserverAddrs, Log: discard,
		AllowedClients:  []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16"), netip.MustParsePrefix("fe80::/10")},
		IsClusterClient: func(a netip.Addr) bool { return a == netip.MustParseAddr("198.51.100.1") }})
	if err != nil {
		t.Fatal(err)
	}
	for client, want := range map[string]bool{
		"10.244.3.4": true, "127.0.0.1": true, "10.96.0.10": true, "10.245.0.1": false, "192.0.2.1": false,
		"2001:db8::1": false, "fe80::1%eth0": true, "198.51.100.1": true,
	} {
		if got := s.isClientAllowed(netip.MustParseAddr(client)); got != want {
			t.Errorf("%s is admitted: %t", client, got)
		}
	}
	r := responder{server: s, counters: s.newCounters("udp", localhost.AsSlice())}
	m := new(mdns.Msg)
	if err := m.Unpack(r.refuseClient(nil, pack(t, web()))); err != nil || m.Rcode != mdns.RcodeRefused ||
		len(m.Answer)+len(m.Ns)+len(m.Extra) != 0 {
		t.Errorf("another client got %v (%v), want REFUSED and nothing else", m, err)
	}
}
