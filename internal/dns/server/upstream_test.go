package server

import (
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	mdns "github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"minato/internal/dns/directive"
	"minato/internal/dns/forward"
	"minato/test/kit/dnstest"
	"minato/test/kit/poll"
)

// asking are the settings of a server that asks upstreams about all other names.
func asking(us ...*dnstest.Upstream) directive.Settings {
	r := forward.Rule{Zone: "."}
	for _, u := range us {
		r.Upstreams = append(r.Upstreams, u.Addr)
	}
	return directive.Settings{Forward: []forward.Rule{r}}
}

func forwarding(t testing.TB, us ...*dnstest.Upstream) string {
	t.Helper()
	return start(t, Config{Table: testTable(t, world()), Settings: asking(us...)})
}

func TestForwardsOtherNamesAndKeepsTheirSpelling(t *testing.T) {
	server := forwarding(t, dnstest.Start(t, dnstest.Answering("192.0.2.1", 60)))
	for _, network := range []string{"udp", "tcp"} {
		r := dnstest.Exchange(t, network, server, dnstest.Question("WWW.Example.com.", mdns.TypeA))
		dnstest.WantA(t, r, "192.0.2.1")
		if r.Authoritative || !r.RecursionAvailable || r.Answer[0].Header().Name != "WWW.Example.com." {
			t.Errorf("over %s: want a reply that is not authoritative, for the name as it was asked, got:\n%v", network, r)
		}
	}
}

func TestOwnNamesAreNeverForwarded(t *testing.T) {
	u := dnstest.Start(t, dnstest.Answering("192.0.2.1", 60))
	server := forwarding(t, u)
	for _, name := range []string{"nosuch.default.svc.cluster.local.", "nosuch.cluster.local.", "9.9.100.10.in-addr.arpa.",
		"9.9.244.10.in-addr.arpa."} {
		if r := dnstest.Exchange(t, "udp", server, dnstest.Question(name, mdns.TypePTR)); r.Rcode != mdns.RcodeNameError || !r.Authoritative {
			t.Errorf("%s: want our own NXDOMAIN, got:\n%v", name, r)
		}
	}
	if n := u.Asked.Load(); n != 0 {
		t.Errorf("the upstream was asked %d times, want never", n)
	}
}

func TestReverseNamesOutsideOurRangesAreForwarded(t *testing.T) {
	u := dnstest.Start(t, dnstest.Rcode(mdns.RcodeNameError))
	dnstest.Exchange(t, "udp", forwarding(t, u), dnstest.Question("1.2.0.192.in-addr.arpa.", mdns.TypePTR))
	if u.Asked.Load() != 1 {
		t.Error("the upstream was not asked")
	}
}

func TestASlowUpstreamDoesNotHoldUpOwnNames(t *testing.T) {
	server := forwarding(t, dnstest.Start(t, dnstest.Silent))
	conn, err := mdns.Dial("tcp", server)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Minute))
	slow, fast := dnstest.Question("www.example.com.", mdns.TypeA), dnstest.Question("web.default.svc.cluster.local.", mdns.TypeA)
	for _, q := range []*mdns.Msg{slow, fast} { // pipelined
		if err := conn.WriteMsg(q); err != nil {
			t.Fatal(err)
		}
	}
	if r, err := conn.ReadMsg(); err != nil || r.Id != fast.Id {
		t.Errorf("got %v, %v; want the answer for our own name first", r, err)
	}
}

func TestAnUpstreamThatIsOurselvesIsFound(t *testing.T) {
	// The relay stands for a stub resolver of the host that is configured with our address.
	var to atomic.Pointer[string]
	var relayed atomic.Bool
	relay := dnstest.Start(t, func(w mdns.ResponseWriter, q *mdns.Msg) {
		if q.Question[0].Name == "second.example.com." {
			relayed.Store(true)
		}
		c := mdns.Client{Timeout: 3 * time.Second}
		if r, _, err := c.Exchange(q, *to.Load()); err == nil {
			w.WriteMsg(r)
		}
	})
	s, server := configured(t, asking(relay))
	to.Store(&server)
	ask := func(name string) int {
		return dnstest.Exchange(t, "udp", server, dnstest.Question(name, mdns.TypeA)).Rcode
	}
	ask("first.example.com.") // an upstream is probed when it is first used
	poll.Until(t, "the loop to be found", func() bool {
		return !s.settings.Load().MatchRoute([]byte{0}).Pool.HasUsableUpstream()
	})
	if rcode := ask("second.example.com."); rcode != mdns.RcodeServerFailure || relayed.Load() {
		t.Errorf("got %s; the upstream was asked: %t", mdns.RcodeToString[rcode], relayed.Load())
	}
}

func TestExternalNamesAreChased(t *testing.T) {
	server := forwarding(t, dnstest.Start(t, func(w mdns.ResponseWriter, q *mdns.Msg) {
		m := new(mdns.Msg).SetReply(q)
		for _, s := range []string{"www.example.com. 60 IN CNAME cdn.example.net.", "cdn.example.net. 60 IN A 192.0.2.7"} {
			rr, _ := mdns.NewRR(s)
			m.Answer = append(m.Answer, rr)
		}
		w.WriteMsg(m)
	}))
	for range 2 { // from the upstream, then from the cache
		r := dnstest.Exchange(t, "udp", server, dnstest.Question("OUT.default.svc.cluster.local.", mdns.TypeA))
		want := "OUT.default.svc.cluster.local.\t5\tIN\tCNAME\twww.example.com. www.example.com.\t60\tIN\tCNAME\tcdn.example.net. cdn.example.net.\t60\tIN\tA\t192.0.2.7"
		var got string
		for i, rr := range r.Answer {
			if i > 0 {
				got += " "
			}
			got += rr.String()
		}
		if got != want || !r.Authoritative || r.Rcode != 0 {
			t.Errorf("got %s\nwant %s", got, want)
		}
	}
}

func TestAnExternalNameWhoseTargetCannotBeLookedUpIsTheCNAMEAlone(t *testing.T) {
	server := forwarding(t, dnstest.Start(t, dnstest.Rcode(mdns.RcodeServerFailure)))
	r := dnstest.Exchange(t, "udp", server, dnstest.Question("out.default.svc.cluster.local.", mdns.TypeA))
	if r.Rcode != mdns.RcodeSuccess || len(r.Answer) != 1 || r.Answer[0].Header().Rrtype != mdns.TypeCNAME {
		t.Errorf("want the CNAME, got:\n%v", r)
	}
}

// The limit of a Corefile is of one forward: the names of another zone, and what is under way already, are not refused.
func TestMoreQuestionsThanMaxConcurrentAreRefused(t *testing.T) {
	release := make(chan struct{})
	slow := dnstest.Start(t, func(w mdns.ResponseWriter, q *mdns.Msg) { <-release; dnstest.Answering("192.0.2.1", 60)(w, q) })
	other := dnstest.Start(t, dnstest.Answering("192.0.2.2", 60))
	s, at := configured(t, directive.Settings{Forward: []forward.Rule{
		{Zone: ".", Upstreams: []netip.AddrPort{slow.Addr}, MaxConcurrent: 2},
		{ServerZone: "corp.example", Zone: ".", Upstreams: []netip.AddrPort{other.Addr}},
	}})
	var wg sync.WaitGroup
	ask := func(name string) {
		wg.Go(func() {
			dnstest.WantA(t, dnstest.Exchange(t, "udp", at, dnstest.Question(name, mdns.TypeA)), "192.0.2.1")
		})
	}
	ask("a.example.com.")
	ask("b.example.com.")
	waiting := func(n int) func() bool {
		return func() bool { return s.forwarder.PendingQueries() == n }
	}
	poll.Until(t, "both to wait", waiting(2))
	for range 3 {
		if m := dnstest.Exchange(t, "udp", at, dnstest.Question("c.example.com.", mdns.TypeA)); m.Rcode != mdns.RcodeRefused {
			t.Errorf("the third question got %s, want REFUSED", mdns.RcodeToString[m.Rcode])
		}
	}
	dnstest.WantA(t, dnstest.Exchange(t, "udp", at, dnstest.Question("www.corp.example.", mdns.TypeA)), "192.0.2.2")
	ask("A.example.com.")
	poll.Until(t, "the equal question to wait too", waiting(3))
	close(release)
	wg.Wait()
	dnstest.WantA(t, dnstest.Exchange(t, "udp", at, dnstest.Question("c.example.com.", mdns.TypeA)), "192.0.2.1")
	want := `
# HELP coredns_forward_max_concurrent_rejects_total Questions for which there was no room.
# TYPE coredns_forward_max_concurrent_rejects_total counter
coredns_forward_max_concurrent_rejects_total 3
`
	if err := testutil.CollectAndCompare(s, strings.NewReader(want),
		"coredns_forward_max_concurrent_rejects_total"); err != nil {
		t.Error(err)
	}
}
