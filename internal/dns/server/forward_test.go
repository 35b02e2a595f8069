package server

import (
	"strings"
	"testing"

	mdns "github.com/miekg/dns"

	"minato/internal/dns/corefile"
	"minato/test/kit/dnstest"
)

// The times and the details of forward and cache are tested in package forward. These cases show that the settings of a
// Corefile arrive there.
func TestForwardAndCacheOfACorefile(t *testing.T) {
	for what, c := range map[string]struct {
		text   string // a semicolon is a new line
		name   string
		first  string
		cached bool
	}{
		"no cache":    {". {;forward . COUNT;}", "a.example.", "600 IN A 192.0.2.1", false},
		"cache":       {". {;forward . COUNT;cache 500;}", "a.example.", "500 IN A 192.0.2.1", true},
		"other zones": {". {;cache 500 test;forward . COUNT;}", "a.example.", "600 IN A 192.0.2.1", false},
		"disabled":    {". {;cache 500 {;disable success;};forward . COUNT;}", "a.example.", "500 IN A 192.0.2.1", false},
		"cache of another block": {". {;cache 500;forward . NONE;};example {;forward . COUNT;}", "a.example.",
			"600 IN A 192.0.2.1", false},
		"cache of a stub domain": {". {;forward . NONE;};example {;cache 500;forward . COUNT;}", "a.example.",
			"500 IN A 192.0.2.1", true},
		"next": {". {;forward . NONE {;next NXDOMAIN;};forward . COUNT;}", "a.example.", "600 IN A 192.0.2.1", false},
		"next stays in its block": {"example {;forward . NONE {;next NXDOMAIN;};};. {;forward . COUNT;}", "a.example.",
			"NXDOMAIN", true},
		"failover": {". {;forward . NONE COUNT {;policy sequential;failover NXDOMAIN;};}", "a.example.",
			"600 IN A 192.0.2.1", false},
		"TTL of hosts": {". {;cache 30;hosts {;192.0.2.9 a.example;};}", "a.example.", "30 IN A 192.0.2.9", true},
		"TTL of the cluster": {". {;cache 30;kubernetes cluster.local {;ttl 60;};}", "web.default.svc.cluster.local.",
			"30 IN A 10.96.1.1", true},
	} {
		t.Run(what, func(t *testing.T) {
			count := dnstest.Start(t, dnstest.Answering("192.0.2.1", 600))
			none := dnstest.Start(t, dnstest.Rcode(mdns.RcodeNameError))
			text := strings.NewReplacer(";", "\n", "COUNT", count.Addr.String(), "NONE", none.Addr.String()).Replace(c.text)
			config, err := corefile.Parse(text, nil, corefile.Environment{Domain: "cluster.local"})
			if err != nil || len(config.Warnings) > 0 {
				t.Fatalf("%v, %+v", err, config)
			}
			s, at := configured(t, config.Server)
			s.cfg.Table.SetOptions(config.Cluster)
			q := dnstest.Question(c.name, mdns.TypeA)
			if got := dnstest.Brief(dnstest.Exchange(t, "udp", at, q)); !strings.HasSuffix(got, c.first) {
				t.Errorf("got %s, want %s", got, c.first)
			}
			before := count.Asked.Load()
			dnstest.Exchange(t, "udp", at, q)
			if again := count.Asked.Load() > before; again == c.cached {
				t.Errorf("the upstream was asked again: %t", again)
			}
		})
	}
}

func TestTheFlagsOfAnUpstreamReachTheClient(t *testing.T) {
	at := forwarding(t, dnstest.Start(t, func(w mdns.ResponseWriter, q *mdns.Msg) {
		m := new(mdns.Msg).SetReply(q)
		m.Authoritative, m.AuthenticatedData = true, q.AuthenticatedData
		w.WriteMsg(m)
	}))
	for _, wanted := range []bool{false, true} {
		q := dnstest.Question("a.example.", mdns.TypeA)
		q.AuthenticatedData = wanted
		if m := dnstest.Exchange(t, "udp", at, q); !m.Authoritative || m.AuthenticatedData != wanted {
			t.Errorf("with AD %t in the question: %v", wanted, m)
		}
	}
}

func TestAPartialAnswerKeepsTCOnEveryPath(t *testing.T) {
	rest := "kubernetes cluster.local; cache; forward . " + dnstest.Start(t, dnstest.Partial).Addr.String() + "; }"
	for _, text := range []string{". {; " + rest, ". {; rewrite name a.corp a.example; " + rest} {
		_, at := withCorefile(t, text)
		for _, name := range []string{"a.corp.", "out.default.svc.cluster.local."} {
			if m := dnstest.Exchange(t, "udp", at, dnstest.Question(name, mdns.TypeA)); !m.Truncated || len(m.Answer) < 10 {
				t.Errorf("%s\n%v", text, m)
			}
		}
	}
}
