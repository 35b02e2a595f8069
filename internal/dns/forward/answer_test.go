package forward

import (
	"slices"
	"testing"

	"github.com/miekg/dns"
)

// FuzzUpstreamAnswers: clients get the upstream's records without OPT and TSIG, and only their TTLs are changed.
func FuzzUpstreamAnswers(f *testing.F) {
	for _, text := range []string{"A 192.0.2.1", "CNAME b.a.test.", `TXT "a" "b"`, "SRV 1 2 3 a.test.",
		"SOA a.test. b.test. 1 2 3 4 5", "HTTPS 1 . alpn=h3 ipv6hint=2001:db8::1"} {
		rr, err := dns.NewRR("a.test. 60 " + text)
		if err != nil {
			f.Fatal(err)
		}
		m := new(dns.Msg).SetQuestion("a.test.", dns.TypeA).SetEdns0(ednsUDPSize, true)
		m.Answer, m.Ns, m.Compress = []dns.RR{rr, rr}, []dns.RR{rr}, true
		wire, err := m.Pack()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(wire)
	}
	f.Fuzz(func(t *testing.T, wire []byte) {
		for _, c := range []*CacheConfig{&defaultCacheConfig, {Zones: []string{"."}}} {
			m := new(dns.Msg)
			if m.Unpack(wire) != nil || len(m.Question) != 1 {
				return // exchange does not pass it on
			}
			upstream := new(dns.Msg)
			upstream.Unpack(wire)
			a, refusal := newAnswer(upstream, c)

			m.Compress, m.Extra = true, slices.DeleteFunc(m.Extra, func(rr dns.RR) bool {
				return rr.Header().Rrtype == dns.TypeOPT || rr.Header().Rrtype == dns.TypeTSIG
			})
			for _, rr := range slices.Concat(m.Answer, m.Ns, m.Extra) {
				rr.Header().Ttl = 7
			}
			want, err := m.Pack()
			if (err == nil) != (refusal == nil) {
				t.Fatalf("got the error %v, want %v", refusal, err)
			} else if err != nil {
				return
			}
			a.isStale, a.staleTTL = true, 7
			if got := a.AppendRecords(slices.Clone(a.wire[:a.recordsOffset])); !slices.Equal(got, want) {
				t.Errorf("got  %x\nwant %x", got, want)
			}
		}
	})
}
