package forward

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// CacheConfig says which answers are cached, and for how long. It is the `cache` of a server block. With the zero
// value, nothing is cached, and TTLs stay as they are.
type CacheConfig struct {
	Zones           []string
	Success, Denial TTLLimits
	FailureTTL      time.Duration // lifetime of SERVFAIL and NOTIMP
	KeepTTL         bool          // TTLs do not count down
	Prefetch        Prefetch
	ServeStale      ServeStale
}

// TTLLimits limits how long one kind of answers is cached. Clients get the result as the TTL of all records.
type TTLLimits struct {
	Min, Max      time.Duration
	DisabledZones []string // zones in which the TTL is limited, but nothing is cached
}

// Clamp returns the lifetime of an answer whose lowest TTL is ttl.
func (l TTLLimits) Clamp(ttl time.Duration) time.Duration { return min(max(ttl, l.Min), l.Max) }

// Prefetch says when an answer is renewed before it expires.
type Prefetch struct {
	MinHits        int           // it was used so often; 0: never
	MaxHitInterval time.Duration // with no longer pause than this
	Percent        int           // and at most so much of its lifetime is left
}

// ServeStale says how expired answers are used (RFC 8767).
type ServeStale struct {
	MaxAge          time.Duration // after they have expired; 0: not at all
	Verify          bool          // clients get them only if no upstream answers; otherwise at once
	VerifyTimeout   time.Duration // with Verify, clients also get them after this time; 0: no limit
	TTL             time.Duration
	RecheckInterval time.Duration // pause after a failed attempt to get a new answer
	PreferPositive  bool          // an answer with records is not replaced by one without
}

// defaultCacheConfig is for a Rule without a Caching. It changes no TTL; see defaultLifetime.
var defaultCacheConfig = CacheConfig{
	Zones:      []string{"."},
	FailureTTL: time.Second, // the least that RFC 9520, 3.2, allows
	Prefetch:   Prefetch{MinHits: 2, MaxHitInterval: time.Minute, Percent: 10},
	// RFC 8767, 4 and 5
	ServeStale: ServeStale{
		MaxAge:          time.Hour,
		Verify:          true,
		VerifyTimeout:   1800 * time.Millisecond,
		TTL:             30 * time.Second,
		RecheckInterval: 5 * time.Second,
	},
}

const (
	maxDefaultLifetime = 30 * time.Second // CoreDNS's usual `cache 30`
	unknownTTL         = 5 * time.Second  // CoreDNS's, for a message whose records do not say how long it is valid
)

// Covers reports whether the cache applies to a fully qualified name.
func (c *CacheConfig) Covers(name string) bool { return inZones(name, c.Zones) }

// ApplyTTLs sets the TTLs of a message without an OPT record as CoreDNS's cache does. It returns how long the message
// may be cached.
func (c *CacheConfig) ApplyTTLs(m *dns.Msg) time.Duration {
	if c == &defaultCacheConfig {
		return defaultLifetime(m)
	}

	name := m.Question[0].Name
	if !c.Covers(name) {
		return 0
	}

	records := slices.Concat(m.Answer, m.Ns, m.Extra)
	lowest := unknownTTL
	for i, rr := range records {
		if ttl := time.Duration(rr.Header().Ttl) * time.Second; i == 0 || ttl < lowest {
			lowest = ttl
		}
	}

	success, empty, soa := m.Rcode == dns.RcodeSuccess, len(m.Answer) == 0, hasType(m.Ns, dns.TypeSOA)
	kind := c.Success
	cached := true
	switch {
	case m.Rcode == dns.RcodeServerFailure || m.Rcode == dns.RcodeNotImplemented:
		kind = TTLLimits{Min: c.FailureTTL, Max: c.FailureTTL, DisabledZones: c.Denial.DisabledZones}
	case success && hasQueriedType(m):
	case success && soa, m.Rcode == dns.RcodeNameError && empty:
		kind = c.Denial
		cached = soa
	case success && empty && hasType(m.Ns, dns.TypeNS): // a delegation
		lowest = unknownTTL
	case success:
		cached = empty // not aliases that lead nowhere
	default:
		lowest = unknownTTL
		cached = false
	}

	lifetime := kind.Clamp(lowest)
	for _, rr := range records {
		rr.Header().Ttl = uint32(lifetime / time.Second)
	}

	if !cached || inZones(name, kind.DisabledZones) {
		return 0
	}
	return lifetime
}

func hasType(records []dns.RR, rrtype uint16) bool {
	return slices.ContainsFunc(records, func(rr dns.RR) bool { return rr.Header().Rrtype == rrtype })
}

// hasQueriedType reports whether a message has a record of the type that was asked for, for the name or one of its aliases.
func hasQueriedType(msg *dns.Msg) bool {
	name := msg.Question[0].Name
	qtype := msg.Question[0].Qtype
	for range min(len(msg.Answer), 32) { // aliases may form a loop
		target := ""
		for _, rr := range msg.Answer {
			if !strings.EqualFold(rr.Header().Name, name) {
				continue
			}
			if rr.Header().Rrtype == qtype {
				return true
			}
			if alias, ok := rr.(*dns.CNAME); ok {
				target = alias.Target
			}
		}

		name = target
		if name == "" {
			break
		}
	}
	return false
}

// defaultLifetime is how long a message may be cached without a Corefile: for the lowest TTL of its answers, or as the
// SOA record of a negative answer says (RFC 2308, 5). A message without either is not cached.
func defaultLifetime(msg *dns.Msg) time.Duration {
	if !isConclusiveRcode(msg.Rcode) {
		return defaultCacheConfig.FailureTTL
	}

	seconds := uint32(math.MaxInt32)
	for _, rr := range msg.Answer {
		seconds = min(seconds, rr.Header().Ttl)
	}

	if msg.Rcode == dns.RcodeNameError || len(msg.Answer) == 0 {
		negative := uint32(0)
		for _, rr := range msg.Ns {
			if soa, ok := rr.(*dns.SOA); ok {
				negative = min(soa.Hdr.Ttl, soa.Minttl)
			}
		}
		seconds = min(seconds, negative)
	}
	return min(time.Duration(seconds)*time.Second, maxDefaultLifetime)
}

// prefetchWindow is the last part of an answer's lifetime, in which it may be renewed.
func (c *CacheConfig) prefetchWindow(lifetime time.Duration) time.Duration {
	window := lifetime / 100 * time.Duration(c.Prefetch.Percent)
	if c == &defaultCacheConfig {
		return window
	}
	return (window + time.Second - 1).Truncate(time.Second) // CoreDNS rounds up to seconds
}
