package forward

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	mdns "github.com/miekg/dns"

	"minato/test/kit/dnstest"
)

// late answers only what was asked at least that long ago, and stray messages before.
func late(d time.Duration, answer mdns.HandlerFunc) mdns.HandlerFunc {
	return func(w mdns.ResponseWriter, q *mdns.Msg) {
		stray := new(mdns.Msg).SetReply(q)
		stray.Id++
		w.WriteMsg(stray)
		time.Sleep(d)
		answer(w, q)
	}
}

// truncated tells the client to ask over TCP.
func truncated(w mdns.ResponseWriter, q *mdns.Msg) {
	m := new(mdns.Msg).SetReply(q)
	m.Truncated = true
	w.WriteMsg(m)
}

func TestASlowUpstreamAnswersAsLongAsAQuestionMayTake(t *testing.T) {
	const slow = raceTimeout - time.Second // longer than an upstream is waited for before it is asked again
	good := dnstest.Answering("192.0.2.1", 60)
	answer := mock{udp: late(slow, good)}
	server, client := certificate(t)
	secure := Rule{TLS: map[netip.AddrPort]TLSConfig{mockAddr(0): client}}
	for what, c := range map[string]struct {
		rule  Rule
		mocks []mock
	}{
		"alone":                  {Rule{}, []mock{answer}},
		"over TCP":               {Rule{ForceTCP: true}, []mock{{tcp: answer.udp}}},
		"over TLS":               {secure, []mock{{tcp: answer.udp, tls: server}}},
		"truncated":              {Rule{}, []mock{{udp: late(slow, truncated), tcp: good}}},
		"before a silent one":    {Rule{}, []mock{answer, silent}},
		"behind two silent ones": {Rule{}, []mock{silent, silent, answer}},
		"beside one that fails":  {Rule{}, []mock{{udp: dnstest.Rcode(mdns.RcodeServerFailure)}, answer}},
		"beside one that is off": {Rule{}, []mock{{}, answer}},
	} {
		simulate(t, what, func(s *simulation) {
			got, took := s.ask(s.pool(c.rule, c.mocks...), "www.example.com.")
			if got != "192.0.2.1 60" || took < slow || took > slow+2*minHedgeDelay {
				s.t.Errorf("got %s after %s", got, took)
			}
		})
	}
}

func TestWithoutAnAnswerTheClientIsToldSERVFAIL(t *testing.T) {
	simulate(t, "dead", func(s *simulation) { s.want(s.pool(Rule{}, mock{}), "a.example.", "SERVFAIL", 0) })
	simulate(t, "silent", func(s *simulation) {
		s.want(s.pool(Rule{}, mock{udp: dnstest.Silent}), "a.example.", "SERVFAIL", 4*time.Second)
	})
}

// Of 3 questions that wait for silent upstreams each has a socket, and all of them together as many again.
func TestSecondAttemptsOpenNoMoreSocketsThanTheLimitAllows(t *testing.T) {
	const questions = 3
	simulate(t, "", func(s *simulation) {
		p := s.pool(Rule{MaxConcurrent: questions}, silent, silent, silent, silent, silent, first)
		answers := make(chan string, questions)
		for i := range questions {
			go func() {
				got, _ := s.ask(p, fmt.Sprintf("n%d.example.com.", i))
				answers <- got
			}()
		}
		most := int64(0)
		for range 1000 {
			synctest.Sleep(time.Millisecond)
			most = max(most, p.openSockets.Load())
		}
		if most < questions || most > p.maxSockets() || p.openSockets.Load() != 0 {
			s.t.Errorf("%d sockets were open at a time, and %d still are; the limit is %d", most, p.openSockets.Load(),
				p.maxSockets())
		}
		for range questions {
			if got := <-answers; got != "192.0.2.1 0" {
				s.t.Errorf("got %s from the upstream behind the silent ones", got)
			}
		}
	})
}
