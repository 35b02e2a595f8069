package forward

import (
	"strings"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"minato/test/kit/dnstest"
)

var failing = mock{udp: dnstest.Rcode(mdns.RcodeServerFailure)}

// cached is a Rule with `cache 30`, changed by a function.
func cached(change func(*CacheConfig)) Rule {
	limits := TTLLimits{Min: 5 * time.Second, Max: 30 * time.Second}
	c := &CacheConfig{Zones: []string{"."}, Success: limits, Denial: limits, FailureTTL: 5 * time.Second}
	change(c)
	return Rule{Policy: Sequential, Cache: c}
}

func lasting(addr string) mock { return mock{udp: dnstest.Answering(addr, 600)} }

func TestTheLifetimeAndTheTTLsOfEachKindOfAnswer(t *testing.T) {
	c := &CacheConfig{Zones: []string{"example"}, FailureTTL: 7 * time.Second,
		Success: TTLLimits{Min: 3 * time.Second, Max: 30 * time.Second, DisabledZones: []string{"yes.example"}},
		Denial:  TTLLimits{Min: 10 * time.Second, Max: 20 * time.Second, DisabledZones: []string{"no.example"}}}
	const soa = "example. 600 SOA a. b. 1 1 1 1 1"
	for _, k := range []struct {
		name      string
		rcode     int
		records   string // NS and SOA are authority records
		keep, ttl int
	}{
		{"a.example.", 0, "@ 600 A 192.0.2.1", 30, 30},
		{"a.example.", 0, "@ 0 A 192.0.2.1", 3, 3},
		{"a.example.", 0, "@ 600 CNAME b.test.;b.test. 9 A 192.0.2.1", 9, 9},
		{"a.example.", 0, "@ 600 CNAME b.test.", 0, 30},
		{"a.example.", 0, "@ 600 CNAME a.example.;" + soa, 20, 20},
		{"a.example.", 0, soa, 20, 20},
		{"a.example.", 0, "example. 600 NS a.", 5, 5},
		{"a.example.", 0, "", 5, 0},
		{"a.example.", mdns.RcodeNameError, soa, 20, 20},
		{"a.example.", mdns.RcodeNameError, "", 0, 0},
		{"a.example.", mdns.RcodeNameError, "@ 600 CNAME b.test.;" + soa, 0, 5},
		{"a.example.", mdns.RcodeServerFailure, "", 7, 0},
		{"a.example.", mdns.RcodeRefused, "", 0, 0},
		{"a.test.", 0, "@ 600 A 192.0.2.1", 0, 600},
		{"yes.example.", 0, "@ 600 A 192.0.2.1", 0, 30},
		{"yes.example.", mdns.RcodeNameError, soa, 20, 20},
		{"no.example.", 0, "@ 600 A 192.0.2.1", 30, 30},
		{"no.example.", mdns.RcodeNameError, soa, 0, 20},
		{"no.example.", mdns.RcodeServerFailure, "", 0, 0},
	} {
		m := new(mdns.Msg).SetRcode(dnstest.Question(k.name, mdns.TypeA), k.rcode)
		for text := range strings.FieldsFuncSeq(k.records, func(r rune) bool { return r == ';' }) {
			rr, err := mdns.NewRR(strings.Replace(text, "@", k.name, 1))
			if err != nil {
				t.Fatal(err)
			}
			if rr.Header().Name == "example." {
				m.Ns = append(m.Ns, rr)
			} else {
				m.Answer = append(m.Answer, rr)
			}
		}
		if keep := c.ApplyTTLs(m); keep != time.Duration(k.keep)*time.Second {
			t.Errorf("%+v: cached for %s", k, keep)
		}
		for _, rr := range append(m.Answer, m.Ns...) {
			if int(rr.Header().Ttl) != k.ttl {
				t.Errorf("%+v: got %v", k, rr)
			}
		}
	}
}

func TestTTLsCountDownUnlessTheyAreKept(t *testing.T) {
	for keep, want := range map[bool]string{false: "192.0.2.1 20", true: "192.0.2.1 30"} {
		simulate(t, want, func(s *simulation) {
			p := s.pool(cached(func(c *CacheConfig) { c.KeepTTL = keep }), lasting("192.0.2.1"))
			s.want(p, "a.example.", "192.0.2.1 30", 0)
			time.Sleep(10 * time.Second)
			s.want(p, "a.example.", want, 0)
			s.wantAsked(0)
		})
	}
}

func TestWhatClientsGetAfterAnAnswerHasExpired(t *testing.T) {
	const old, fresh, hour, delay = "192.0.2.1 0", "192.0.2.2 30", time.Hour, time.Second
	slow := mock{udp: late(delay, lasting("192.0.2.2").udp)}
	for what, c := range map[string]struct {
		stale       ServeStale
		upstream    mock
		answer      string
		after       time.Duration
		later       string // two seconds after the answer
		askedInFull int
	}{
		"not served":       {ServeStale{}, failing, "SERVFAIL", 0, "SERVFAIL", 2},
		"too old":          {ServeStale{MaxAge: 30 * time.Second}, failing, "SERVFAIL", 0, "SERVFAIL", 2},
		"at once":          {ServeStale{MaxAge: hour}, slow, old, 0, "192.0.2.2 29", 2},
		"at once, failing": {ServeStale{MaxAge: hour}, failing, old, 0, old, 3},
		"with a pause": {ServeStale{MaxAge: hour, TTL: 7 * time.Second, RecheckInterval: time.Minute},
			failing, "192.0.2.1 7", 0,
			"192.0.2.1 7", 2},
		"verified":          {ServeStale{MaxAge: hour, TryUpstreamsFirst: true}, slow, fresh, delay, "192.0.2.2 28", 2},
		"verified, failing": {ServeStale{MaxAge: hour, TryUpstreamsFirst: true}, failing, old, 0, old, 3},
		"verified too late": {ServeStale{MaxAge: hour, TryUpstreamsFirst: true, VerifyTimeout: delay / 2},
			slow, old, delay / 2, "192.0.2.2 29", 2},
		"denied":          {ServeStale{MaxAge: hour, TryUpstreamsFirst: true}, unknown, "NXDOMAIN", 0, "NXDOMAIN", 3},
		"prefer_positive": {ServeStale{MaxAge: hour, TryUpstreamsFirst: true, PreferPositive: true}, unknown, old, 0, old, 3},
	} {
		simulate(t, what, func(s *simulation) {
			p := s.pool(cached(func(caching *CacheConfig) { caching.ServeStale = c.stale }), lasting("192.0.2.1"))
			s.ask(p, "a.example.")
			s.replace(0, c.upstream)
			time.Sleep(time.Minute)
			s.want(p, "a.example.", c.answer, c.after)
			time.Sleep(2 * time.Second)
			s.want(p, "a.example.", c.later, 0)
			s.wantAsked(make([]int, c.askedInFull)...)
		})
	}
}

func TestPrefetchRenewsOnlyAnswersThatAreUsedOften(t *testing.T) {
	for what, c := range map[string]struct {
		prefetch Prefetch
		upstream mock
		want     string
	}{
		"off":            {Prefetch{}, lasting("192.0.2.2"), "192.0.2.1 6"},
		"on":             {Prefetch{3, time.Minute, 20}, lasting("192.0.2.2"), "192.0.2.2 30"},
		"too few":        {Prefetch{5, time.Minute, 20}, lasting("192.0.2.2"), "192.0.2.1 6"},
		"too far apart":  {Prefetch{3, time.Second, 20}, lasting("192.0.2.2"), "192.0.2.1 6"},
		"too early":      {Prefetch{3, time.Minute, 10}, lasting("192.0.2.2"), "192.0.2.1 6"},
		"without answer": {Prefetch{3, time.Minute, 20}, failing, "192.0.2.1 6"},
	} {
		simulate(t, what, func(s *simulation) {
			p := s.pool(cached(func(caching *CacheConfig) { caching.Prefetch = c.prefetch }), lasting("192.0.2.1"))
			s.ask(p, "a.example.")
			s.replace(0, c.upstream)
			for _, ttl := range []string{"22", "14", "6"} {
				time.Sleep(8 * time.Second)
				s.want(p, "a.example.", "192.0.2.1 "+ttl, 0)
			}
			s.want(p, "a.example.", c.want, 0)
		})
	}
}
