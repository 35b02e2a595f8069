package corefile

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/dns/forward"
	"minato/internal/model"
)

// values compares addresses as such. The fields that it leaves out are tested by their answers.
var values = cmp.Options{cmpopts.EquateComparable(netip.Addr{}, netip.AddrPort{}, netip.Prefix{}),
	cmpopts.IgnoreFields(directive.Settings{}, "ServerBlocks"), cmpopts.IgnoreFields(Hosts{}, "NameOrder"),
	cmpopts.IgnoreFields(Config{}, "Notes")}

var discard = slog.New(slog.DiscardHandler)

var host = Environment{Domain: "cluster.local", Resolvers: forward.Rule{Zone: ".", ResolvConf: "/host/resolv.conf"}}

// kubeadm is the Corefile of kubeadm 1.36 (cmd/kubeadm/app/phases/addons/dns/manifests.go).
const kubeadm = `.:53 {
    errors
    health {
       lameduck 5s
    }
    ready
    kubernetes cluster.local in-addr.arpa ip6.arpa {
       pods insecure
       fallthrough in-addr.arpa ip6.arpa
       ttl 30
    }
    prometheus :9153
    forward . /etc/resolv.conf {
       max_concurrent 1000
    }
    cache 30 {
       disable success cluster.local
       disable denial cluster.local
    }
    loop
    reload
    loadbalance
}
`

func parse(t *testing.T, text string, custom map[string]string) *Config {
	t.Helper()
	c, err := Parse(text, custom, host)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestTheCorefileOfKubeadm(t *testing.T) {
	want := &Config{
		Cluster: dns.Options{Pods: dns.PodsInsecure, TTL: 30},
		Server: directive.Settings{
			Forward: []forward.Rule{{ServerZone: ".", Zone: ".", ResolvConf: "/host/resolv.conf", MaxConcurrent: 1000,
				Cache: caching(30, 30, "cluster.local")}},
			Steps: []directive.Step{{ServerZone: ".", Name: "kubernetes",
				Plugin: &clusterZones{Primary: "cluster.local", TTL: 30,
					Zones: []string{"cluster.local", "in-addr.arpa", "ip6.arpa"}, Fallthrough: []string{"in-addr.arpa", "ip6.arpa"}}}},
			LogErrors: true,
		},
	}
	if diff := cmp.Diff(want, parse(t, kubeadm, nil), values); diff != "" {
		t.Error(diff)
	}
}

func TestEverythingThatIsSupported(t *testing.T) {
	c := parse(t, `
# comment
. {
    log
    kubernetes cluster.local {
        pods verified
        endpoint_pod_names
        noendpoints
        namespaces a b
        namespaces c
        ignore empty_service
        ttl 0
    }
    hosts {
        192.0.2.7 Db.internal db
        2001:db8::7 db.internal
        ttl 60
        fallthrough
    }
    rewrite name shop.example.com web.default.svc.cluster.local
    rewrite stop name suffix .a.example .b.example answer auto
    rewrite name prefix x- y-
    rewrite continue name substring foo bar
    rewrite type ANY HINFO
    rewrite stop {
        name regex (.*)\.stage\.example {1}.default.svc.cluster.local
        answer name (.*)\.default\.svc\.cluster\.local {1}.stage.example
        answer value (.*)\.v {1}.w
    }
    rewrite name regex a b answer name b a
    rewrite ttl exact slow.example 30-600
    rewrite ttl fast.example 5
    rewrite rcode suffix .quiet.example NXDOMAIN NOERROR
    template IN A stage.example {
        match "^ip-(?P<a>[0-9]*)\.stage\.example\.$"
        answer "{{ .Name }} 60 IN TXT \"{{ .Group.a }}\""
        rcode NOERROR
        fallthrough
    }
    template ANY AAAA {
        rcode NXDOMAIN
    }
    cache {
        success 1000 20
        denial 1000 10
    }
    forward secure.example tls://192.0.2.3 tls://192.0.2.4:8853 {
        tls_servername dns.example
    }
    forward . 192.0.2.1 192.0.2.2:5353 dns://[2001:db8::1]:53 {
        force_tcp
        except internal.example a.internal.example
        policy round_robin
        max_concurrent 1000
    }
}
corp.example:53 corp.test {
    errors
    cache 30
    forward . 192.0.2.53
}
`, nil)
	addr, port := netip.MustParseAddr, netip.MustParseAddrPort
	regex := func(s string) Match { return Match{Kind: MatchRegex, Text: s} }
	stub := caching(30, 30)
	stub.Zones = []string{"corp.example", "corp.test"}
	want := &Config{
		Cluster: dns.Options{Pods: dns.PodsVerified, EndpointPodNames: true, NoEndpoints: true,
			Namespaces: []string{"a", "b", "c"}, IgnoreEmptyService: true, TTL: 5},
		Server: directive.Settings{
			Forward: []forward.Rule{
				{ServerZone: ".", Zone: "secure.example",
					Upstreams: []netip.AddrPort{port("192.0.2.3:853"), port("192.0.2.4:8853")},
					TLS: map[netip.AddrPort]forward.TLSConfig{port("192.0.2.3:853"): {ServerName: "dns.example"},
						port("192.0.2.4:8853"): {ServerName: "dns.example"}}, Cache: caching(20, 10)},
				{ServerZone: ".", Zone: ".", Upstreams: []netip.AddrPort{port("192.0.2.1:53"), port("192.0.2.2:5353"),
					port("[2001:db8::1]:53")}, ForceTCP: true, Cache: caching(20, 10),
					Except: []string{"internal.example", "a.internal.example"}, Policy: forward.RoundRobin, MaxConcurrent: 1000},
				{ServerZone: "corp.example", Zone: ".", Upstreams: []netip.AddrPort{port("192.0.2.53:53")},
					Cache: stub},
				{ServerZone: "corp.test", Zone: ".", Upstreams: []netip.AddrPort{port("192.0.2.53:53")},
					Cache: stub},
			},
			Steps: []directive.Step{
				{ServerZone: ".", Name: "log", Plugin: &logRules{{Zones: directive.Zones{"\x00"}}}},
				{ServerZone: ".", Name: "rewrite", Plugin: &Rewrites{
					{Match: Match{Text: "shop.example.com"}, To: "web.default.svc.cluster.local"},
					{Match: Match{Kind: MatchSuffix, Text: ".a.example"}, To: ".b.example", RestoreNamesInReply: true},
					{Match: Match{Kind: MatchPrefix, Text: "x-."}, To: "y-."},
					{Match: Match{Kind: MatchSubstring, Text: "foo."}, To: "bar.", Continue: true},
					{Field: RewriteType, From: "ANY", To: "HINFO"},
					{Match: regex(`(.*)\.stage\.example`), To: "{1}.default.svc.cluster.local",
						Answers: []AnswerRewrite{
							{Match: regex(`(.*)\.default\.svc\.cluster\.local`), To: "{1}.stage.example"},
							{RewritesTarget: true, Match: regex(`(.*)\.v`), To: "{1}.w"},
						}},
					{Match: regex("a"), To: "b", Answers: []AnswerRewrite{{Match: regex("b"), To: "a"}}},
					{Field: RewriteTTL, Match: Match{Text: "slow.example"}, TTLRange: [2]int{30, 600}},
					{Field: RewriteTTL, Match: Match{Text: "fast.example"}, TTLRange: [2]int{5, 5}},
					{Field: RewriteRcode, Match: Match{Kind: MatchSuffix, Text: ".quiet.example"},
						From: "NXDOMAIN", To: "NOERROR"},
				}},
				{ServerZone: ".", Name: "template", Plugin: &Templates{
					{Zones: []string{"stage.example"}, Type: "A", Match: []string{`^ip-(?P<a>[0-9]*)\.stage\.example\.$`},
						Answers: []string{`{{ .Name }} 60 IN TXT "{{ .Group.a }}"`}, Rcode: "NOERROR", Fallthrough: []string{"."}},
					{Zones: []string{"."}, Type: "AAAA", Rcode: "NXDOMAIN"},
				}},
				{ServerZone: ".", Name: "hosts",
					Plugin: &HostsLists{{TTL: 60, Fallthrough: []string{"."}, Addrs: map[string][]netip.Addr{
						"db.internal": {addr("192.0.2.7"), addr("2001:db8::7")}, "db": {addr("192.0.2.7")},
					}}}},
				{ServerZone: ".", Name: "kubernetes",
					Plugin: &clusterZones{Zones: []string{"cluster.local"}, Primary: "cluster.local"}},
			},
			LogErrors: true,
		},
	}
	if diff := cmp.Diff(want, c, values); diff != "" {
		t.Error(diff)
	}
}

func TestFilesOfCorednsCustom(t *testing.T) {
	custom := map[string]string{
		"log.override": "log\n",
		"stub.server":  "corp.example:53 {\n  forward . 192.0.2.53\n}\n",
		"other":        "rubbish {{{\n",
	}
	for name, text := range map[string]string{
		"imported":       ". {\n  import custom/*.override\n  forward . 192.0.2.1\n}\nimport custom/*.server\n",
		"without import": ". {\n  import /etc/coredns/custom/*.override\n  forward . 192.0.2.1\n}\n",
	} {
		c := parse(t, text, custom)
		if len(c.Server.Forward) != 2 || c.Server.Forward[1].ServerZone != "corp.example" ||
			c.Server.Steps[0].Name != "log" ||
			len(c.Warnings) > 0 {
			t.Errorf("%s: %+v", name, c)
		}
	}
}

func TestFilesAndSnippetsOfTheConfigMaps(t *testing.T) {
	c := parse(t, `
(common) {
    errors
    hosts /etc/coredns/NodeHosts {
        192.0.2.9 inline
        fallthrough
    }
}
. {
    import common
    forward . 192.0.2.1
}
`, map[string]string{"NodeHosts": "192.0.2.7 node1 # the first\nrubbish\n\n192.0.2.8 node2 two\n"})
	addr := netip.MustParseAddr
	want := map[string][]netip.Addr{"node1": {addr("192.0.2.7")}, "node2": {addr("192.0.2.8")}, "two": {addr("192.0.2.8")},
		"inline": {addr("192.0.2.9")}}
	if diff := cmp.Diff(want, hostsIn(c)["."][0].Addrs, values); diff != "" || !c.Server.LogErrors || len(c.Warnings) > 0 {
		t.Errorf("%s\n%+v", diff, c)
	}
}

func hostsIn(c *Config) map[string]HostsLists {
	byServer := map[string]HostsLists{}
	for _, step := range c.Server.Steps {
		if lists, ok := step.Plugin.(*HostsLists); ok {
			byServer[step.ServerZone] = *lists
		}
	}
	return byServer
}

// k3s ships the first list, and people add theirs in coredns-custom.
func TestListsOfHostsAreJoined(t *testing.T) {
	c := parse(t, `
. {
    hosts /etc/coredns/NodeHosts {
        ttl 60
        reload 15s
        fallthrough
    }
    import /etc/coredns/custom/*.override
    hosts /etc/more example.org {
        192.0.2.11 www.example.org
    }
    forward . 192.0.2.1
}
example.com example.net {
    hosts {
        192.0.2.10 www.example.com www.example.net
        no_reverse
    }
}
`, map[string]string{"NodeHosts": "192.0.2.7 node1\n",
		"own.override": "hosts {\n 192.0.2.7 node1\n 192.0.2.8 node1 other\n}\n", "more": "192.0.2.12 a.example.org\n"})
	addr := netip.MustParseAddr
	com := map[string][]netip.Addr{"www.example.com": {addr("192.0.2.10")}, "www.example.net": {addr("192.0.2.10")}}
	want := map[string]HostsLists{
		".": {{TTL: 60, Fallthrough: []string{"."},
			Addrs: map[string][]netip.Addr{"node1": {addr("192.0.2.7"), addr("192.0.2.8")}, "other": {addr("192.0.2.8")}}},
			{Zones: []string{"example.org"}, TTL: 3600,
				Addrs: map[string][]netip.Addr{"www.example.org": {addr("192.0.2.11")}, "a.example.org": {addr("192.0.2.12")}}}},
		"example.com": {{Zones: []string{"example.com", "example.net"}, TTL: 3600, Addrs: com, NoReverse: true}},
		"example.net": {{Zones: []string{"example.com", "example.net"}, TTL: 3600, Addrs: com, NoReverse: true}},
	}
	if diff := cmp.Diff(want, hostsIn(c), values); diff != "" || len(c.Warnings) > 0 {
		t.Errorf("%s\nwarnings %+v", diff, c.Warnings)
	}
}

func TestZonesAreNamesOrRangesOfAddresses(t *testing.T) {
	for word, want := range map[string][]string{
		"Example.ORG.":              {"example.org"},
		"dns://example.org:53":      {"example.org"},
		".:53":                      {"."},
		"0/25.2.0.192.in-addr.arpa": {"0/25.2.0.192.in-addr.arpa"}, // a name (RFC 2317)
		"192.0.2.0/24":              {"2.0.192.in-addr.arpa"},
		"192.0.2.7/32:53":           {"7.2.0.192.in-addr.arpa"},
		"10.96.0.0/14":              {"96.10.in-addr.arpa", "97.10.in-addr.arpa", "98.10.in-addr.arpa", "99.10.in-addr.arpa"},
		"0.0.0.0/0":                 {"in-addr.arpa"},
		"2001:db8::/32":             {"8.b.d.0.1.0.0.2.ip6.arpa"},
		"2001:db8:8000::/35":        {"8.8.b.d.0.1.0.0.2.ip6.arpa", "9.8.b.d.0.1.0.0.2.ip6.arpa"},
	} {
		if got, err := parseZone(word); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %v (%v), want %v", word, got, err, want)
		}
	}
	c := parse(t, ". {\n  forward 10.0.0.0/15 192.0.2.1 {\n    except 10.0.7.0/24\n  }\n}\n", nil)
	if f := c.Server.Forward; len(f) != 1 || f[0].Zone != "0.10.in-addr.arpa" || f[0].Except[0] != "7.0.10.in-addr.arpa" ||
		len(c.Warnings) != 1 { // CoreDNS forwards only the first zone
		t.Errorf("got %+v", c)
	}
}

func TestWhatCoreDNSTakesOnceIsAWarning(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{". {\n  forward . 192.0.2.1\n  forward corp.example 192.0.2.2\n}\n",
			"line 3: this forward is never used, because an earlier one handles corp.example"},
		{". {\n  forward . 192.0.2.1\n  forward . 192.0.2.2\n}\n", "line 3: this forward is never used"},
		{". {\n  forward corp.example 192.0.2.1\n  forward . 192.0.2.2\n}\n", ""},
		{". {\n  forward . 192.0.2.1 {\n    except corp.example\n  }\n  forward . 192.0.2.2\n}\n", ""},
		{". {\n  cache 10\n  cache 20\n}\n", "line 3: this server block already has a cache"},
		{". {\n  kubernetes cluster.local\n  kubernetes cluster.local\n}\n",
			"line 3: this server block already has a kubernetes"},
		{". {\n  errors\n}\n.:53 {\n  errors\n}\n", "line 4: there is already a server block for ."},
		{"a.example b.example {\n  forward . 192.0.2.1\n}\n. {\n  cache\n}\ncluster.local {\n  cache\n}\n", ""},
		// nothing is lost
		{". {\n  errors\n  errors\n  ready\n  ready\n  prometheus\n  prometheus\n  log\n  log\n  health\n  health\n  loop\n  loop\n}\n", ""},
		// once, not for each zone
		{"a.example b.example {\n  dnstap\n}\n", "line 2: directive \"dnstap\""},
	} {
		switch got := parse(t, c.text, nil).Warnings; {
		case c.want == "" && len(got) == 0:
		case c.want == "" || len(got) != 1 || !strings.Contains(got[0].Text, c.want):
			t.Errorf("%q: warnings %+v, want one with %q", c.text, got, c.want)
		}
	}
}

func TestAProblemNamesItsFile(t *testing.T) {
	main := ". {\n  import custom/*.override\n  kubernetes cluster.local\n}\nimport custom/*.server\n"
	for _, c := range []struct {
		corefile string
		custom   map[string]string
		want     model.DNSProblem
	}{
		{". {\n  dnstap\n  kubernetes cluster.local\n}\n", nil, model.DNSProblem{File: "Corefile"}},
		{main, map[string]string{"a.override": "dnstap\n"}, model.DNSProblem{File: "a.override"}},
		{main, map[string]string{"a.server": "b.example {\n  dnstap\n}\n"}, model.DNSProblem{File: "a.server"}},
		{main, map[string]string{"a.override": "errors }\n"}, model.DNSProblem{File: "a.override", Invalid: true}},
		{main, map[string]string{"a.override": "forward .\n"}, model.DNSProblem{File: "a.override", Invalid: true}},
		{main, map[string]string{"a.server": "b.example {\n"}, model.DNSProblem{File: "a.server", Invalid: true}},
		{main, map[string]string{"a.override": "rewrite name regex ( b\n"},
			model.DNSProblem{File: "a.override", Invalid: true}},
		{main, map[string]string{"a.override": "template IN A {\n  answer {{\n}\n"},
			model.DNSProblem{File: "a.override", Invalid: true}},
		{main, map[string]string{"a.override": "hosts {\n  fallthrough a..b\n}\n"},
			model.DNSProblem{File: "a.override", Invalid: true}},
		{main, map[string]string{"a.override": "hosts {\n  192.0.2.1 a..b\n}\n"},
			model.DNSProblem{File: "a.override"}},
	} {
		got := Validate(&model.DNSConfig{Corefile: c.corefile, CustomFiles: c.custom}, host)
		if len(got) != 1 || got[0].File != c.want.File || got[0].Invalid != c.want.Invalid {
			t.Errorf("%q with %q: got %+v, want %+v", c.corefile, c.custom, got, c.want)
		}
	}
}

func TestWhatIsNotSupportedIsAWarningThatSaysWhere(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{". {\n  dns64 {\n    translate_all\n  }\n}\n",
			`Corefile, line 2: directive "dns64" is not supported, so it has no effect`},
		{". {\n  kubernetes cluster.local {\n    zonal\n  }\n}\n", `line 3: option "zonal" of kubernetes`},
		{". {\n  kubernetes\n}\n", `the zone "." cannot be a domain of the cluster`},
		{". {\n  forward . https://192.0.2.1 192.0.2.2\n}\n", "https://192.0.2.1 has no effect"},
		{". {\n  forward . tls://192.0.2.2 {\n    tls /etc/ca.pem\n  }\n}\n",
			"file /etc/ca.pem is in none of the ConfigMaps"},
		{". {\n  forward . 192.0.2.2 {\n    unheard of\n  }\n}\n", `option "unheard" of forward`},
		{". {\n  rewrite edns0 local set 0xffee 0x61\n}\n", "rewrite edns0 is not supported"},
		{". {\n  rewrite name glob a b\n}\n", "rewrite name glob is not supported"},
		{". {\n  template CH TXT\n  errors\n}\n", "names of class IN only"},
		{". {\n  hosts /etc/myhosts\n}\n", "/etc/myhosts is in none of the ConfigMaps"},
		{". {\n  errors\n}\nstub.example {\n  file db.example\n}\n",
			`line 5: directive "file" is not supported`},
		{". {\n  hosts {\n    name 192.0.2.1\n  }\n}\n", "line 3: hosts: \"name 192.0.2.1\" is not an address"},
	} {
		got := parse(t, c.text, nil).Warnings
		if len(got) != 1 || !strings.Contains(got[0].Text, c.want) {
			t.Errorf("%q: warnings %+v, want one with %q", c.text, got, c.want)
		}
	}
}

func TestReverseZonesOfKubernetesAreOursUnlessTheyFallThrough(t *testing.T) {
	for line, want := range map[string][]string{
		"cluster.local in-addr.arpa ip6.arpa {\n fallthrough in-addr.arpa ip6.arpa\n}": nil,
		"cluster.local in-addr.arpa ip6.arpa {\n fallthrough\n}":                       nil,
		"cluster.local in-addr.arpa ip6.arpa":                                          {"in-addr.arpa", "ip6.arpa"},
		"cluster.local 10.96.0.0/15 ip6.arpa {\n fallthrough ip6.arpa\n}":              {"96.10.in-addr.arpa", "97.10.in-addr.arpa"},
	} {
		var wires []string
		for _, z := range want {
			wire, _ := dns.ParseName(z)
			wires = append(wires, wire)
		}
		if got := parse(t, ". {\n kubernetes "+line+"\n}\n", nil).Cluster.ReverseZones; !slices.Equal(got, wires) {
			t.Errorf("kubernetes %s: got %q, want %q", line, got, wires)
		}
	}
}

func TestVerifiedPodsAreAWarningWhereNobodyKnowsThePods(t *testing.T) {
	elsewhere := host
	elsewhere.PodsUnavailable = true
	c, err := Parse(". {\n  kubernetes cluster.local {\n    pods verified\n  }\n}\n", nil, elsewhere)
	if err != nil || len(c.Warnings) != 1 || !strings.Contains(c.Warnings[0].Text, "line 3") {
		t.Errorf("got %+v, %v", c, err)
	}
}

func TestWhatCannotBeReadIsAnErrorThatSaysWhere(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{"", "no server block"},
		{". {\n  forward . 192.0.2.1 {\n    max_concurrent -1\n  }\n}\n", "max_concurrent needs a number from 0"},
		{". {\n  errors\n", "line 1: this { is never closed"},
		{"}\n", "line 1: unexpected }"},
		{". {\n  log \"x\n}\n", "line 2: a quotation mark"},
		{"forward . 192.0.2.1\n", "line 1: \"forward . 192.0.2.1\" is not a server block"},
		{". {\n  forward . resolver.example\n}\n", `line 2: forward: "resolver.example" is not an address`},
		{". {\n  forward .\n}\n", "line 2: forward needs"},
		{". {\n  forward . https://192.0.2.1\n}\n", "no upstream server for . can be used"},
		{". {\n  kubernetes cluster.local {\n    ttl 4000\n  }\n}\n", "line 3: ttl needs a number from 0 to 3600"},
		{". {\n  kubernetes cluster.local {\n    pods maybe\n  }\n}\n", "pods must be"},
		{". {\n  rewrite name regex ( b\n}\n", "missing closing )"},
		{". {\n  rewrite ttl exact a 9-5\n}\n", "line 2: rewrite ttl needs"},
		{". {\n  rewrite ttl a 5 answer auto\n}\n", "line 2: rewrite"},
		{". {\n  rewrite {\n    name a b\n    name c d\n  }\n}\n", "line 2: rewrite name has too many arguments"},
		{". {\n  template IN NOSUCH\n}\n", "not a record type"},
		{". {\n  template IN A {\n    answer {{\n  }\n}\n", "template"},
		{". {\n  forward . 192.0.2.1 {\n    policy best\n  }\n}\n", "line 3: policy must be"},
		{"tls://. {\n  errors\n}\n", "only plain DNS is served"},
		{"a..b {\n  errors\n}\n", "not a domain name"},
	} {
		if _, err := Parse(c.text, nil, host); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q: error %v, want %q", c.text, err, c.want)
		}
	}
}

type fake struct {
	options  dns.Options
	settings directive.Settings
	times    int
}

func (f *fake) SetOptions(o dns.Options)             { f.options = o }
func (f *fake) Configure(s directive.Settings) error { f.settings = s; f.times++; return nil }

func TestABrokenCorefileLeavesTheLastGoodOneInForce(t *testing.T) {
	var f fake
	defaults := directive.Settings{Forward: []forward.Rule{host.Resolvers}}
	a := &Applier{Env: host, Table: &f, Server: &f, Defaults: defaults, Log: discard}
	world := func(text string) *model.Snapshot {
		return model.EmptySnapshot().Edit(func(e *model.Editor) {
			if e.SetDNS(nil); text != "" {
				e.SetDNS(&model.DNSConfig{Corefile: text})
			}
		})
	}
	publish := func(s *model.Snapshot) error { return a.Publish(context.Background(), s, nil) }
	if err := publish(world(kubeadm)); err != nil || f.options.TTL != 30 {
		t.Fatalf("options %+v (%v)", f.options, err)
	}
	broken := world(". {\n")
	if err := publish(broken); err != nil ||
		!strings.HasPrefix(a.Problem(), "ConfigMap kube-system/coredns has an error") {
		t.Errorf("problem %q (%v)", a.Problem(), err)
	}
	if f.options.TTL != 30 || f.times != 1 {
		t.Errorf("after a broken one: %+v, configured %d times", f.options, f.times)
	}
	if err := publish(world("")); a.Problem() != "" || err != nil || f.options.TTL != 0 ||
		f.options.Pods != dns.PodsInsecure || f.settings.Forward[0].ResolvConf != host.Resolvers.ResolvConf {
		t.Errorf("without a Corefile: %+v %+v (%v)", f.options, f.settings, err)
	}
}

// The Corefile may send a private zone to its own server, so the default upstreams must not get any name.
func TestABrokenFirstCorefileForwardsNothing(t *testing.T) {
	defaults := directive.Settings{Forward: []forward.Rule{host.Resolvers}}
	f := fake{settings: defaults}
	a := &Applier{Env: host, Table: &f, Server: &f, Defaults: defaults, Log: discard}
	publish := func(text string) {
		s := model.EmptySnapshot().Edit(func(e *model.Editor) { e.SetDNS(&model.DNSConfig{Corefile: text}) })
		if err := a.Publish(t.Context(), s, nil); err != nil {
			t.Fatal(err)
		}
	}

	publish(". {\n")
	if len(f.settings.Forward) > 0 || !f.settings.ClusterClientsOnly || a.HasValidConfig() ||
		!strings.Contains(a.Problem(), "only for the cluster's own names") {
		t.Errorf("with a broken Corefile: settings %+v, problem %q", f.settings, a.Problem())
	}

	publish(kubeadm)
	if len(f.settings.Forward) == 0 || f.settings.ClusterClientsOnly || a.Problem() != "" {
		t.Errorf("with a valid Corefile: settings %+v, problem %q", f.settings, a.Problem())
	}
}

func TestWhatWasInForceBeforeTheProcessStaysUntilTheAPISaysOtherwise(t *testing.T) {
	var f fake
	a := &Applier{Env: host, Table: &f, Server: &f, Log: discard}
	before := &model.DNSConfig{Corefile: kubeadm}
	a.Restore(before)
	publish := func(s *model.Snapshot) {
		if err := a.Publish(context.Background(), s, nil); err != nil {
			t.Fatal(err)
		}
	}
	reads := func(text string) *model.Snapshot {
		return model.EmptySnapshot().Edit(func(e *model.Editor) { e.SetDNS(&model.DNSConfig{Corefile: text}) })
	}
	publish(model.EmptySnapshot().Edit(func(e *model.Editor) { e.SetComplete() }))
	publish(reads(kubeadm))
	if f.times != 1 || f.options.TTL != 30 {
		t.Errorf("configured %d times, options %+v: want once, by what was restored", f.times, f.options)
	}
	publish(reads(". {\n"))
	if f.times != 1 || a.ActiveConfig() != before || a.Problem() == "" || !a.HasValidConfig() {
		t.Errorf("a broken Corefile: configured %d times, in force %+v, problem %q", f.times, a.ActiveConfig(), a.Problem())
	}
	publish(model.EmptySnapshot().Edit(func(e *model.Editor) { e.SetDNS(nil) }))
	if f.times != 2 || a.ActiveConfig() != nil || a.Problem() != "" {
		t.Errorf("no Corefile: configured %d times, in force %+v, problem %q", f.times, a.ActiveConfig(), a.Problem())
	}
}

func FuzzParse(f *testing.F) {
	f.Add(kubeadm)
	f.Add(". {\n  hosts\n  {\n  }\n}\n")
	f.Add(". {\n  hosts {\n 1.2.3.4 a\n}\nrewrite name a b\n}\n")
	f.Fuzz(func(_ *testing.T, text string) {
		Parse(text, map[string]string{"a.server": text}, host) //nolint:errcheck // it must not panic
	})
}

func TestDifferentTTLsOfDomainsAreReported(t *testing.T) {
	for cache, want := range map[string]int{"10": 0, "10 corp": 1, "30 corp": 0} {
		c := parse(t, ". {\nkubernetes corp cluster.local {\nttl 30\n}\ncache "+cache+"\n}", nil)
		if len(c.Notes) != want || len(c.Warnings) > 0 {
			t.Errorf("cache %s: got the notes %v and the warnings %v, want %d notes", cache, c.Notes, c.Warnings, want)
		}
	}
}

func TestAWarningHasNoCredentials(t *testing.T) {
	c := parse(t, ". {\nforward . 192.0.2.1 https://ci:hush@dns.example/query\n}", nil)
	if len(c.Warnings) == 0 || !strings.Contains(c.Warnings[0].Text, "https://***@dns.example/query") {
		t.Errorf("got %v, want a warning with the host and without the password", c.Warnings)
	}
}
