package server

import (
	"net"
	"strings"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/corefile"
	"minato/test/kit/dnstest"
)

// lookup is a question of a client at 127.0.0.CLIENT, and its reply: the response code and the data of each answer.
type lookup struct{ client, name, want string }

// The replies are those of CoreDNS: test/oracle/coredns gives both servers Corefiles of the same kinds.
func TestServerBlocksOfACorefile(t *testing.T) {
	one, two := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60)), dnstest.Start(t, dnstest.Answering("192.0.2.2", 60))
	expand := strings.NewReplacer("; ", "\n", "ONE", one.Addr.String(), "TWO", two.Addr.String(),
		"ROOT", ". {\nkubernetes cluster.local\nforward . "+one.Addr.String(), "SVC", "default.svc.cluster.local.").Replace
	const byOne, byTwo, web = "NOERROR 192.0.2.1", "NOERROR 192.0.2.2", "NOERROR 10.96.1.1"
	for text, lookups := range map[string][]lookup{
		"\ufeff.:53; {; forward . ONE; }": {{"1", "a.example.", byOne}, {"1", "web.SVC", web}},
		"ROOT; hosts custom.hosts {; 192.0.2.7 nas.home#disk; fallthrough; }; }": {
			{"1", "nas.home.", "NOERROR 192.0.2.7"}, {"1", "out.SVC", "NOERROR www.example.com. 192.0.2.8"}},
		"(up) {; forward . TWO; }; ROOT; }; import *.server": {{"1", "a.corp.", byTwo}},
		".:53 {; forward . 127.0.0.1:5301; }; .:5301 {; forward . ONE; }; corp:5301 {; forward . TWO; }": {
			{"1", "a.example.", byOne}, {"1", "a.corp.", byTwo}},
		"ROOT; }; corp:5301 {; forward . TWO; }":                               {{"1", "a.corp.", byOne}},
		"ROOT; }; corp {; rewrite name a.corp web.SVC; forward . 127.0.0.1; }": {{"1", "a.corp.", web}},
		"ROOT; }; corp {; rewrite name a.corp a.example; forward . TWO; }":     {{"1", "a.corp.", byTwo}},
		"ROOT; }; SVC {; forward . TWO; }":                                     {{"1", "web.SVC", byTwo}},
		"ROOT; }; corp {; errors; }":                                           {{"1", "a.corp.", "SERVFAIL"}},
		". {; kubernetes cluster.local {; fallthrough SVC; }; forward . ONE; }": {{"1", "no.SVC", byOne},
			{"1", "web.SVC", web}, {"1", "a.no.svc.cluster.local.", "NXDOMAIN"}},
		". {; view lan {; expr true; }; kubernetes cluster.local; forward . ONE; }": {
			{"1", "web.SVC", "REFUSED"}, {"1", "a.example.", "REFUSED"}},
		"ROOT; }; corp {; view lan {; expr true; }; forward . TWO; }": {{"1", "a.corp.", byOne}},
		"ROOT; acl {; allow net 127.0.0.2; filter net 127.0.0.3; block; }; }": {{"2", "web.SVC", web},
			{"2", "a.example.", byOne}, {"3", "web.SVC", "NOERROR"}, {"4", "web.SVC", "REFUSED"},
			{"4", "a.example.", "REFUSED"}},
		"ROOT; rewrite name a.corp web.SVC; acl cluster.local {; block type A; }; }": {
			{"1", "a.corp.", "REFUSED"}, {"1", "a.example.", byOne}},
		"ROOT; acl {; allow net ::ffff:0:0/96; block type None; }; }": {{"1", "web.SVC", "REFUSED"}},
		"ROOT; rewrite rcode no.SVC 3 0; }":                           {{"1", "no.SVC", "NOERROR"}},
		`ROOT; rewrite name suffix .a .corp; template IN A corp {; match ^x\\032y; answer ". A 192.0.2.9"; }; }`: {
			{"1", `x\ y.a.`, "NOERROR 192.0.2.9"}},
		`ROOT; template IN A corp {; answer "{{ .Name }} A 192.0.2.{{ if .Group.x }}8{{ else }}9{{ end }}"; }; }`: {
			{"1", "a.corp.", "NOERROR 192.0.2.9"}},
		". {; proxy . TWO; }":                  {{"1", "a.example.", byTwo}},
		"ROOT; autopath @kubernetes; trace; }": {{"1", "a.example.SVC", "NXDOMAIN"}, {"1", "a.example.", byOne}},
		"ROOT; hosts dummy.hosts corp {; 192.0.2.7 a.corp a.example; }; }": {
			{"1", "a.corp.", "NOERROR 192.0.2.7"}, {"1", "a.example.", byOne}},
		"ROOT; acl example.com {; block; }; }": {{"1", "out.SVC", "NOERROR www.example.com."}},
		"ROOT; acl {; allow net {$PODS}; }; }": {{"1", "web.SVC", "REFUSED"}},
		`ROOT; template IN A corp {; answer "{{ .Name }} CNAME out.SVC"; }; }`: {
			{"1", "a.corp.", "NOERROR out.SVC www.example.com. 192.0.2.1"}},
		`ROOT; template IN A corp {; answer "{{ .Name }} CNAME a.corp."; }; }`: {
			{"1", "a.corp.", "NOERROR" + strings.Repeat(" a.corp.", maxCNAMEChain+1)}},
	} {
		files := map[string]string{"custom.hosts": "192.0.2.8 www.example.com\r\n"}
		if strings.Contains(text, "(up)") {
			files["a.server"] = "corp {\nimport up\n}"
		}
		c, err := corefile.Parse(expand(text), files, corefile.Environment{Domain: testZone.Domain})
		if err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		_, at := configured(t, c.Server)
		for _, l := range lookups {
			if got := askFrom(t, "127.0.0."+l.client, at, expand(l.name)); got != expand(l.want) {
				t.Errorf("%s: client %s gets %q for %s, want %q", text, l.client, got, l.name, l.want)
			}
		}
	}
}

func askFrom(t *testing.T, client, server, name string) string {
	t.Helper()
	c := mdns.Client{Timeout: time.Minute, Dialer: &net.Dialer{LocalAddr: &net.UDPAddr{IP: net.ParseIP(client)}}}
	m, _, err := c.Exchange(dnstest.Question(name, mdns.TypeA), server)
	if err != nil {
		t.Fatal(err)
	}
	text := mdns.RcodeToString[m.Rcode]
	for _, rr := range m.Answer {
		text += " " + mdns.Field(rr, 1)
	}
	return text
}

// Replies over TCP come in order, so the reply to a later question shows that the first one has none.
func TestAnACLDropsQuestions(t *testing.T) {
	_, at := withCorefile(t, ". {; acl corp {; drop; }; kubernetes cluster.local; }")
	c, err := mdns.Dial("tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(time.Minute))
	for _, name := range []string{"a.corp.", "web.default.svc.cluster.local."} {
		if err := c.WriteMsg(dnstest.Question(name, mdns.TypeA)); err != nil {
			t.Fatal(err)
		}
	}
	m, err := c.ReadMsg()
	if err != nil {
		t.Fatal(err)
	}
	dnstest.WantA(t, m, "10.96.1.1")
}
