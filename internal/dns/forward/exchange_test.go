package forward

import (
	"fmt"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"minato/test/kit/dnstest"
)

func TestPoorUpstreams(t *testing.T) {
	var (
		dropsEDNS   = dnstest.WithoutEDNS(dnstest.Silent)
		rejectsEDNS = dnstest.WithoutEDNS(dnstest.BareHeader(mdns.RcodeFormatError))
		noTCP       = mock{udp: dnstest.Partial}
	)
	fitsWithEDNS := func(otherwise mdns.HandlerFunc) mdns.HandlerFunc {
		return func(w mdns.ResponseWriter, q *mdns.Msg) {
			if q.IsEdns0() == nil {
				otherwise(w, q)
			} else {
				dnstest.Long(w, q)
			}
		}
	}
	for _, c := range []struct {
		name   string
		client Client
		mocks  []mock
		want   string
		within time.Duration
	}{
		{"drops EDNS", Client{}, []mock{{udp: dropsEDNS}}, "NOERROR 1", 0},
		{"drops the client's EDNS", Client{EDNS: true}, []mock{{udp: dropsEDNS}}, "NOERROR 1",
			attemptTimeout + minRetryDelay},
		{"rejects EDNS", Client{}, []mock{{udp: rejectsEDNS}}, "NOERROR 1", 0},
		{"rejects the client's EDNS", Client{EDNS: true}, []mock{{udp: rejectsEDNS}}, "NOERROR 1", 0},
		{"rejects EDNS over TCP", Client{EDNS: true, TCP: true}, []mock{{tcp: rejectsEDNS}}, "NOERROR 1", 0},
		{"refuses with a bare header", Client{}, []mock{{udp: dnstest.BareHeader(mdns.RcodeRefused)}}, "REFUSED 0", 0},
		{"has no TCP", Client{}, []mock{noTCP}, "NOERROR 10 TC", 0},
		{"has no TCP, but the client", Client{TCP: true}, []mock{noTCP}, "NOERROR 10 TC", minRetryDelay},
		{"has no TCP, but the next one", Client{TCP: true}, []mock{noTCP, {tcp: dnstest.Long}}, "NOERROR 40", 0},
		{"has neither TCP nor records", Client{TCP: true}, []mock{{udp: truncated}}, "SERVFAIL 0", minRetryDelay},
		{"is silent over TCP", Client{}, []mock{{udp: dnstest.Partial, tcp: dnstest.Silent}}, "NOERROR 10 TC", time.Second},
		{"needs EDNS in place of TCP", Client{}, []mock{{udp: fitsWithEDNS(dnstest.Partial)}}, "NOERROR 40", 0},
		{"cuts without EDNS", Client{}, []mock{{udp: fitsWithEDNS(dnstest.CutOff(165))}}, "NOERROR 40", 0},
		{"drops the client's TCP", Client{TCP: true}, []mock{{udp: fitsWithEDNS(truncated), tcp: dnstest.Silent}},
			"NOERROR 40", attemptTimeout + minRetryDelay + truncationRetryTimeout},
		{"has more records than others", Client{TCP: true}, []mock{{udp: truncated}, noTCP, {udp: truncated}},
			"NOERROR 10 TC", minRetryDelay},
		{"cuts a record", Client{}, []mock{{udp: dnstest.CutOff(165), tcp: dnstest.Long}}, "NOERROR 40", 0},
		{"cuts between records", Client{}, []mock{{udp: dnstest.CutOff(160), tcp: dnstest.Long}}, "NOERROR 40", 0},
		{"cuts, and has no TCP", Client{}, []mock{{udp: dnstest.CutOff(165)}, first}, "NOERROR 1", 0},
	} {
		for _, policy := range []Policy{Fastest, Sequential} {
			simulate(t, fmt.Sprint(c.name, "/policy ", policy), func(s *simulation) {
				p, q, began := s.pool(Rule{Policy: policy}, c.mocks...), addressOf("a.example."), time.Now()
				a := lookUp(p, c.client, q)
				got := fmt.Sprint(mdns.RcodeToString[a.Rcode], " ", a.Answers)
				if a.Truncated {
					got += " TC"
				}
				if took := time.Since(began); got != c.want || took > c.within {
					s.t.Errorf("got %s after %s, want %s within %s", got, took, c.want, c.within)
				}
				if a.Truncated && p.LookupCache(q) != nil {
					s.t.Error("the partial answer is cached")
				}
			})
		}
	}
}

func TestTheDOBitIsNeverDropped(t *testing.T) {
	for want, reject := range map[int]mdns.HandlerFunc{
		mdns.RcodeServerFailure: dnstest.Silent, mdns.RcodeFormatError: dnstest.Rcode(mdns.RcodeFormatError),
	} {
		simulate(t, mdns.RcodeToString[want], func(s *simulation) {
			p, q := s.pool(Rule{}, mock{udp: dnstest.WithoutEDNS(reject)}), addressOf("a.example.")
			lookUp(p, Client{EDNS: true}, q)
			q.DNSSECOK = true
			if a := lookUp(p, Client{EDNS: true}, q); a.Rcode != want {
				s.t.Errorf("got %s", mdns.RcodeToString[a.Rcode])
			}
		})
	}
}

func TestAMalformedReplyPassesAHealthCheck(t *testing.T) {
	simulate(t, "", func(s *simulation) {
		p := s.pool(Rule{Policy: Sequential}, mock{udp: dnstest.CutOff(1)}, second)
		s.want(p, "a.example.", "192.0.2.2 0", 0)
		time.Sleep(time.Minute)
		s.replace(0, first)
		s.want(p, "a.example.", "192.0.2.1 0", 0)
	})
}

func TestARetryHasTheClientsADBit(t *testing.T) {
	for _, want := range []bool{true, false} {
		simulate(t, fmt.Sprint(want), func(s *simulation) {
			s.askAs(Client{AD: want}, s.pool(Rule{}, silent), "a.example.")
			if sent := s.received(mdns.TypeA); !sent[0].AuthenticatedData || sent[1].AuthenticatedData != want {
				s.t.Errorf("the upstream got %v", sent)
			}
		})
	}
}
