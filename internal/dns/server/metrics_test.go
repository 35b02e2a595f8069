package server

import (
	"maps"
	"strings"
	"testing"

	mdns "github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"minato/test/kit/dnstest"
	"minato/test/kit/poll"
)

func TestMetricsHaveCoreDNSNames(t *testing.T) {
	u := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60))
	s, at := startServer(t, Config{Table: testTable(t, world()), Settings: asking(u)})
	for range 2 {
		dnstest.Exchange(t, "udp", at, web())
		dnstest.Exchange(t, "udp", at, dnstest.Question("www.example.com.", mdns.TypeA))
	}
	dnstest.Exchange(t, "tcp", at, dnstest.Question("nosuch.cluster.local.", mdns.TypeTXT))
	server := strings.TrimPrefix(at, "127.0.0.1")
	want := strings.ReplaceAll(`
# HELP coredns_cache_entries Answers of upstreams that are kept.
# TYPE coredns_cache_entries gauge
coredns_cache_entries{server="dns://PORT",type="denial",view="",zones="."} 0
coredns_cache_entries{server="dns://PORT",type="success",view="",zones="."} 1
# HELP coredns_cache_hits_total Questions that the cache answered.
# TYPE coredns_cache_hits_total counter
coredns_cache_hits_total{server="dns://PORT",type="denial",view="",zones="."} 0
coredns_cache_hits_total{server="dns://PORT",type="success",view="",zones="."} 1
# HELP coredns_cache_misses_total Questions that went to an upstream, or waited for one that had gone.
# TYPE coredns_cache_misses_total counter
coredns_cache_misses_total{server="dns://PORT",view="",zones="."} 1
# HELP coredns_cache_requests_total Questions for which the cache of other zones was looked at.
# TYPE coredns_cache_requests_total counter
coredns_cache_requests_total{server="dns://PORT",view="",zones="."} 2
# HELP coredns_dns_requests_total Questions, by zone, protocol, family and type.
# TYPE coredns_dns_requests_total counter
coredns_dns_requests_total{family="1",proto="tcp",server="dns://PORT",type="TXT",view="",zone="cluster.local."} 1
coredns_dns_requests_total{family="1",proto="udp",server="dns://PORT",type="A",view="",zone="."} 2
coredns_dns_requests_total{family="1",proto="udp",server="dns://PORT",type="A",view="",zone="cluster.local."} 2
# HELP coredns_dns_responses_total Replies, by zone and response code.
# TYPE coredns_dns_responses_total counter
coredns_dns_responses_total{plugin="forward",rcode="NOERROR",server="dns://PORT",view="",zone="."} 2
coredns_dns_responses_total{plugin="kubernetes",rcode="NOERROR",server="dns://PORT",view="",zone="cluster.local."} 2
coredns_dns_responses_total{plugin="kubernetes",rcode="NXDOMAIN",server="dns://PORT",view="",zone="cluster.local."} 1
# HELP coredns_forward_requests_total Questions to upstreams.
# TYPE coredns_forward_requests_total counter
coredns_forward_requests_total{to="UPSTREAM"} 1
# HELP coredns_forward_responses_total Answers of upstreams, by response code.
# TYPE coredns_forward_responses_total counter
coredns_forward_responses_total{rcode="NOERROR",to="UPSTREAM"} 1
`, "PORT", server)
	want = strings.ReplaceAll(want, "UPSTREAM", u.Addr.String())
	err := testutil.CollectAndCompare(s, strings.NewReader(want), "coredns_cache_entries", "coredns_cache_hits_total",
		"coredns_cache_misses_total",
		"coredns_cache_requests_total", "coredns_dns_requests_total", "coredns_dns_responses_total",
		"coredns_forward_requests_total", "coredns_forward_responses_total")
	if err != nil {
		t.Error(err)
	}
}

func TestDurationsAndSizesAreCounted(t *testing.T) {
	u := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60))
	s, at := startServer(t, Config{Table: testTable(t, world()), Settings: asking(u)})
	for _, network := range []string{"udp", "tcp"} {
		dnstest.Exchange(t, network, at, web())
		dnstest.Exchange(t, network, at, dnstest.Question(network+".example.com.", mdns.TypeA))
	}
	registry := prometheus.NewPedanticRegistry()
	if err := registry.Register(s); err != nil {
		t.Fatal(err)
	}
	want := map[string]uint64{ // a reply over UDP is counted when it is sent, a moment before the client has it or after
		"coredns_dns_request_duration_seconds": 4, "coredns_dns_request_size_bytes": 4, "coredns_dns_response_size_bytes": 4,
		"coredns_proxy_request_duration_seconds": 2, "coredns_forward_request_duration_seconds": 2,
	}
	poll.Until(t, "all histograms to count every question", func() bool {
		families, err := registry.Gather()
		if err != nil {
			t.Fatal(err)
		}
		got := map[string]uint64{}
		for _, f := range families {
			for _, m := range f.GetMetric() {
				if h := m.GetHistogram(); h != nil {
					got[f.GetName()] += h.GetSampleCount()
				}
			}
		}
		return maps.Equal(got, want)
	})
}

func TestEachQueryIsCountedOnceWhateverAnswersIt(t *testing.T) {
	s, at := withCorefile(t, `. {; log; acl acl {; block; }; rewrite name rewrite hosts; template IN A template; `+
		`template IN A alias {; answer "alias. CNAME hosts."; }; hosts {; 192.0.2.1 hosts; fallthrough; }; `+
		`kubernetes cluster.local {; fallthrough; }; }`)
	registry := prometheus.NewRegistry()
	registry.MustRegister(s)
	for i, name := range []string{"acl.", "rewrite.", "template.", "alias.", "hosts.", "nobody.", "no.cluster.local.",
		"out.default.svc.cluster.local."} {
		dnstest.Exchange(t, "udp", at, dnstest.Question(name, mdns.TypeA))
		families, err := registry.Gather()
		if err != nil {
			t.Fatal(err)
		}
		sums := map[string]int{}
		for _, f := range families {
			for _, m := range f.GetMetric() {
				sums[f.GetName()] += int(m.GetCounter().GetValue())
			}
		}
		if in, out := sums["coredns_dns_requests_total"], sums["coredns_dns_responses_total"]; in != i+1 || out != i+1 {
			t.Fatalf("after %s: %d requests and %d responses, want %d", name, in, out, i+1)
		}
	}
}
