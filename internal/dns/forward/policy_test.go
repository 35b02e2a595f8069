package forward

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"minato/test/kit/dnstest"
)

var (
	first    = mock{udp: dnstest.Answering("192.0.2.1", 0)}
	second   = mock{udp: dnstest.Answering("192.0.2.2", 0)}
	unknown  = mock{udp: dnstest.Rcode(mdns.RcodeNameError)}
	refusing = mock{udp: dnstest.Rcode(mdns.RcodeRefused)}
	silent   = mock{udp: dnstest.Silent}
	noCache  = new(CacheConfig)
)

func sequential(r RetryConfig) Rule { return Rule{Policy: Sequential, Retries: r, Cache: noCache} }

func TestSequentialShowsNoNameToTheSecondUpstreamWhileTheFirstIsSlow(t *testing.T) {
	for _, slow := range []time.Duration{30 * time.Millisecond, 1900 * time.Millisecond} {
		simulate(t, slow.String(), func(s *simulation) {
			p := s.pool(sequential(RetryConfig{}), mock{udp: late(slow, first.udp)}, unknown)
			for i := range 10 {
				s.want(p, fmt.Sprintf("n%d.corp.example.", i), "192.0.2.1 0", slow)
			}
			s.wantAsked(make([]int, 10)...)
		})
	}
}

func TestRoundRobinAndRandomAskOneUpstreamEvenIfItIsSlow(t *testing.T) {
	slow := mock{udp: late(time.Second, first.udp)}
	simulate(t, "round_robin", func(s *simulation) {
		p := s.pool(Rule{Policy: RoundRobin, Cache: noCache}, slow, second, unknown)
		for range 6 {
			s.ask(p, "a.example.")
		}
		s.wantAsked(1, 2, 0, 1, 2, 0)
	})
	simulate(t, "random", func(s *simulation) {
		p, answers := s.pool(Rule{Policy: Random, Cache: noCache}, slow, second), map[string]int{}
		for range 400 {
			got, _ := s.ask(p, "a.example.")
			answers[got]++
		}
		// 100 is ten standard deviations below the mean.
		if n := len(s.received(mdns.TypeA)); n != 400 || answers["192.0.2.1 0"] < 100 || answers["192.0.2.2 0"] < 100 {
			s.t.Errorf("%d questions to upstreams for the answers %v", n, answers)
		}
	})
}

func TestWhenTheNextUpstreamIsAsked(t *testing.T) {
	failover := RetryConfig{FailoverRcodes: []int{mdns.RcodeRefused, mdns.RcodeNameError}}
	for what, c := range map[string]struct {
		retries RetryConfig
		mocks   []mock
		answer  string
		after   time.Duration
		asked   []int
	}{
		"not after an error code": {RetryConfig{}, []mock{refusing, second}, "REFUSED", 0, []int{0}},
		"after a failover code":   {failover, []mock{refusing, unknown, second}, "192.0.2.2 0", 0, []int{0, 1, 2}},
		"not after the last one":  {failover, []mock{refusing, unknown}, "NXDOMAIN", 0, []int{0, 1}},
		"after one that is off":   {RetryConfig{}, []mock{{}, second}, "192.0.2.2 0", 0, []int{1}},
		"after two seconds":       {RetryConfig{}, []mock{silent, second}, "192.0.2.2 0", attemptTimeout, []int{0, 1}},
		"after read_timeout": {RetryConfig{Timeout: time.Millisecond}, []mock{silent, second}, "192.0.2.2 0",
			time.Millisecond, []int{0, 1}},
		"not within read_timeout": {RetryConfig{Timeout: time.Minute}, []mock{{udp: late(2*raceTimeout, first.udp)}, second},
			"192.0.2.1 0", 2 * raceTimeout, []int{0}},
		"twice each": {RetryConfig{Timeout: time.Millisecond}, []mock{silent, silent}, "SERVFAIL",
			4*time.Millisecond + minRetryDelay, []int{0, 1, 0, 1}},
		"not after max_connect_attempts": {RetryConfig{MaxAttempts: 1}, []mock{silent, second},
			"SERVFAIL", attemptTimeout, []int{0}},
		"until the time is over": {RetryConfig{MaxAttempts: -1, MaxFails: -1}, []mock{silent}, "SERVFAIL",
			3*attemptTimeout + 2*minRetryDelay, []int{0, 0, 0}},
	} {
		simulate(t, what, func(s *simulation) {
			s.want(s.pool(sequential(c.retries), c.mocks...), "a.example.", c.answer, c.after)
			s.wantAsked(c.asked...)
		})
	}
}

func TestHealthChecksDecideWhetherAnUpstreamIsSkipped(t *testing.T) {
	simulate(t, "skipped until it answers", func(s *simulation) {
		p := s.pool(sequential(RetryConfig{HealthCheckInterval: time.Minute, HealthCheckDomain: "corp.example",
			HealthCheckNoRecursion: true}),
			silent, second)
		for range 3 { // after 0, 1 and 2 failed checks
			s.want(p, "a.example.", "192.0.2.2 0", attemptTimeout)
			time.Sleep(time.Minute - attemptTimeout + time.Second/2)
		}
		time.Sleep(5 * time.Second)
		s.want(p, "a.example.", "192.0.2.2 0", 0)
		s.replace(0, first)
		time.Sleep(time.Minute)
		s.want(p, "a.example.", "192.0.2.1 0", 0)
		time.Sleep(time.Hour)
		checks := s.received(mdns.TypeNS)
		if len(checks) != 5 || checks[0].Question[0].Name != "corp.example." || checks[0].RecursionDesired {
			s.t.Errorf("%d health checks, want 5 without recursion: %v", len(checks), checks)
		}
	})
	simulate(t, "not for names that it does not answer", func(s *simulation) {
		p := s.pool(sequential(RetryConfig{}), mock{udp: func(w mdns.ResponseWriter, q *mdns.Msg) {
			if q.Question[0].Name != "lame.example." {
				first.udp(w, q)
			}
		}}, second)
		for range 5 {
			s.want(p, "lame.example.", "192.0.2.2 0", attemptTimeout)
		}
		s.want(p, "a.example.", "192.0.2.1 0", 0)
	})
	for what, c := range map[string]struct {
		retries RetryConfig
		mocks   []mock
		answer  string
		after   time.Duration
	}{
		"never with max_fails 0":    {RetryConfig{MaxFails: -1}, []mock{silent, second}, "192.0.2.2 0", attemptTimeout},
		"not before max_fails":      {RetryConfig{MaxFails: 1000}, []mock{silent, second}, "192.0.2.2 0", attemptTimeout},
		"one is asked if all are":   {RetryConfig{}, []mock{silent, silent}, "SERVFAIL", attemptTimeout},
		"none is asked if failfast": {RetryConfig{FailFast: true}, []mock{silent, silent}, "SERVFAIL", 0},
	} {
		simulate(t, what, func(s *simulation) {
			p := s.pool(sequential(c.retries), c.mocks...)
			s.ask(p, "a.example.")
			time.Sleep(time.Minute)
			s.want(p, "a.example.", c.answer, c.after)
		})
	}
}

func TestNextPassesAQuestionToTheNextRuleThatHandlesIt(t *testing.T) {
	simulate(t, "", func(s *simulation) {
		top := s.pool(Rule{Zone: ".", NextRcodes: []int{mdns.RcodeNameError}}, unknown)
		corp := s.pool(Rule{Zone: "corp.example", Except: []string{"lab.corp.example"}}, first)
		example := s.pool(Rule{Zone: "example", NextOnNoData: true}, mock{udp: dnstest.Rcode(mdns.RcodeSuccess)})
		last := s.pool(Rule{Zone: "lab.corp.example", NextRcodes: []int{mdns.RcodeNameError}}, unknown)
		top.SetNext(corp)
		corp.SetNext(example)
		example.SetNext(last)
		s.want(top, "a.corp.example.", "192.0.2.1 0", 0)
		s.want(top, "a.lab.corp.example.", "NXDOMAIN", 0)
		s.want(top, "a.test.", "SERVFAIL", 0)
		s.wantAsked(0, 1, 0, 2, 3, 0)
	})
	simulate(t, "not without an answer", func(s *simulation) {
		top := s.pool(Rule{Zone: ".", NextRcodes: []int{mdns.RcodeServerFailure}}, mock{})
		top.SetNext(s.pool(Rule{Zone: "."}, second))
		s.want(top, "a.example.", "SERVFAIL", 0)
	})
	simulate(t, "within its max_concurrent", func(s *simulation) {
		top := s.pool(Rule{Zone: ".", NextRcodes: []int{mdns.RcodeNameError}}, unknown)
		top.SetNext(s.pool(Rule{Zone: ".", MaxConcurrent: 1}, mock{udp: late(time.Second/2, second.udp)}))
		go s.ask(top, "a.example.")
		time.Sleep(time.Millisecond)
		s.want(top, "b.example.", "REFUSED", 0)
		time.Sleep(time.Second)
		s.want(top, "b.example.", "192.0.2.2 0", time.Second/2)
	})
}

func TestTheTransportIsThatOfTheClientUnlessTheRuleSaysOtherwise(t *testing.T) {
	both := mock{udp: first.udp, tcp: second.udp}
	for what, c := range map[string]struct {
		rule Rule
		mock mock
		tcp  bool
		want string
	}{
		"UDP":                     {Rule{}, both, false, "192.0.2.1 0"},
		"TCP":                     {Rule{}, both, true, "192.0.2.2 0"},
		"TCP to a server for UDP": {Rule{}, first, true, "192.0.2.1 0"},
		"prefer_udp":              {Rule{PreferUDP: true}, both, true, "192.0.2.1 0"},
		"force_tcp":               {Rule{ForceTCP: true, PreferUDP: true}, both, false, "192.0.2.2 0"},
		"force_tcp, never UDP":    {Rule{ForceTCP: true}, first, false, "SERVFAIL"},
		"TLS, never UDP":          {Rule{TLS: map[netip.AddrPort]TLSConfig{mockAddr(0): {}}}, first, true, "SERVFAIL"},
	} {
		simulate(t, what, func(s *simulation) {
			if got, _ := s.askAs(Client{TCP: c.tcp}, s.pool(c.rule, c.mock), "a.example."); got != c.want {
				s.t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}

func TestConnectionsAreKeptAsLongAsTheRuleSays(t *testing.T) {
	for reuse, want := range map[ConnReuse]int{{}: 0, {IdleTimeout: time.Second}: 6, {IdleTimeout: -1}: 6,
		{MaxAge: 5 * time.Second}: 2} {
		simulate(t, fmt.Sprint(reuse), func(s *simulation) {
			p := s.pool(Rule{ForceTCP: true, ConnReuse: reuse}, mock{tcp: first.udp})
			s.want(p, "a.example.", "192.0.2.1 0", 0) // and the probe for loops
			before := s.opened
			for range 6 {
				time.Sleep(2 * time.Second)
				s.want(p, "a.example.", "192.0.2.1 0", 0)
			}
			if got := s.opened - before; got != want {
				s.t.Errorf("%d new connections, want %d", got, want)
			}
		})
	}
	simulate(t, "max_idle_conns", func(s *simulation) {
		p := s.pool(Rule{ForceTCP: true, ConnReuse: ConnReuse{MaxIdle: 3}}, mock{tcp: late(time.Millisecond, first.udp)})
		for i := range 10 {
			go s.ask(p, fmt.Sprintf("n%d.example.", i))
		}
		time.Sleep(time.Second)
		streams := &(*p.upstreams.Load())[0].conns
		streams.mu.Lock()
		defer streams.mu.Unlock()
		if got := len(streams.idle); got != 3 {
			s.t.Errorf("%d connections are kept, want 3", got)
		}
	})
}

func TestTheUpstreamsOfResolvConfTakeTheirPlaceInTheList(t *testing.T) {
	file := filepath.Join(t.TempDir(), "resolv.conf")
	const text = "\ufeffnameserver 198.51.100.1\r\nnameserver 198.51.100.0\r\n"
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	simulate(t, "", func(s *simulation) {
		p := s.pool(Rule{Upstreams: []netip.AddrPort{mockAddr(0), mockAddr(2)}, ResolvConf: file, ResolvConfIndex: 1})
		var got []netip.AddrPort
		for _, u := range p.orderByPolicy() {
			got = append(got, u.addr)
		}
		if want := []netip.AddrPort{mockAddr(0), mockAddr(1), mockAddr(2)}; !slices.Equal(got, want) {
			s.t.Errorf("got %v, want %v", got, want)
		}
	})
}
