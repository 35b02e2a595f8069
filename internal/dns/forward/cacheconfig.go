package forward

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// CacheConfig controls which answers are cached, and for how long. It corresponds to the cache directive of a server
// block. The zero value caches nothing and leaves TTLs unchanged.
type CacheConfig struct {
	Zones           []string
	Success, Denial TTLLimits
	FailureTTL      time.Duration // how long SERVFAIL and NOTIMP are cached
	KeepTTL         bool          // serve the original TTLs instead of counting them down
	Prefetch        Prefetch
	ServeStale      ServeStale
}

// TTLLimits bounds how long one kind of answer is cached. Clients receive the bounded value as the TTL of all records.
type TTLLimits struct {
	Min, Max      time.Duration
	DisabledZones []string // zones in which the TTL is limited, but nothing is cached
}

// Clamp limits ttl to the range from l.Min to l.Max.
func (l TTLLimits) Clamp(ttl time.Duration) time.Duration { return min(max(ttl, l.Min), l.Max) }

// Prefetch controls when a popular answer is refreshed before it expires.
type Prefetch struct {
	MinHits             int           // hits that make an answer popular; 0 disables prefetching
	MaxHitInterval      time.Duration // a longer pause between hits resets their count
	RemainingTTLPercent int           // prefetch once at most this percentage of the TTL is left
}

// ServeStale controls how expired answers are served (RFC 8767).
type ServeStale struct {
	MaxAge            time.Duration // how long after expiry an answer may be served; 0 disables stale answers
	TryUpstreamsFirst bool          // try the upstreams first, instead of serving a stale answer immediately
	VerifyTimeout     time.Duration // with TryUpstreamsFirst, how long clients wait for the upstreams; 0 means no limit
	TTL               time.Duration // TTL of the records in a stale answer
	RecheckInterval   time.Duration // delay after a failed refresh before the next attempt
	PreferPositive    bool          // do not replace a positive answer with a negative one
}

// defaultCacheConfig applies to a Rule whose Cache is nil. It does not change TTLs; see defaultLifetime.
var defaultCacheConfig = CacheConfig{
	Zones:      []string{"."},
	FailureTTL: time.Second, // the minimum that RFC 9520, 3.2, allows
	Prefetch:   Prefetch{MinHits: 2, MaxHitInterval: time.Minute, RemainingTTLPercent: 10},
	// RFC 8767, 4 and 5
	ServeStale: ServeStale{
		MaxAge:            time.Hour,
		TryUpstreamsFirst: true,
		VerifyTimeout:     1800 * time.Millisecond,
		TTL:               30 * time.Second,
		RecheckInterval:   5 * time.Second,
	},
}

const (
	maxDefaultLifetime = 30 * time.Second // matches the `cache 30` of a typical Corefile
	fallbackTTL        = 5 * time.Second  // used when the records of a message give no TTL, as in CoreDNS

	maxCNAMEChain = 32 // limits how many CNAMEs in an answer are followed, because they may form a loop
)

// Covers reports whether the cache applies to a fully qualified name.
func (c *CacheConfig) Covers(name string) bool { return inZones(name, c.Zones) }

// ApplyTTLs rewrites the TTLs of msg as CoreDNS's cache plugin does, and returns how long msg may be cached. msg must
// not contain an OPT record.
func (c *CacheConfig) ApplyTTLs(msg *dns.Msg) time.Duration {
	if c == &defaultCacheConfig { // there is no Corefile, so the TTLs stay unchanged
		return defaultLifetime(msg)
	}

	name := msg.Question[0].Name
	if !c.Covers(name) {
		return 0
	}

	records := slices.Concat(msg.Answer, msg.Ns, msg.Extra)
	ttl := lowestTTL(records)
	success := msg.Rcode == dns.RcodeSuccess
	empty := len(msg.Answer) == 0
	hasSOA := hasType(msg.Ns, dns.TypeSOA)

	// Choose the TTL limits by the kind of reply, and decide whether it may be cached.
	limits := c.Success
	cacheable := true
	switch {
	case msg.Rcode == dns.RcodeServerFailure || msg.Rcode == dns.RcodeNotImplemented:
		limits = TTLLimits{Min: c.FailureTTL, Max: c.FailureTTL, DisabledZones: c.Denial.DisabledZones}
	case success && hasQueriedType(msg):
		// A positive answer keeps the defaults: it is cacheable, within the limits of c.Success.
	case success && hasSOA, msg.Rcode == dns.RcodeNameError && empty: // NODATA or NXDOMAIN
		limits = c.Denial
		cacheable = hasSOA // RFC 2308, 5
	case success && empty && hasType(msg.Ns, dns.TypeNS): // a delegation
		ttl = fallbackTTL
	case success: // neither records of the queried type nor an SOA
		cacheable = empty // do not cache a CNAME whose target has no records in the answer
	default: // another error, or NXDOMAIN with answer records
		ttl = fallbackTTL
		cacheable = false
	}

	ttl = limits.Clamp(ttl)
	for _, rr := range records {
		rr.Header().Ttl = uint32(ttl / time.Second)
	}

	if !cacheable || inZones(name, limits.DisabledZones) {
		return 0
	}
	return ttl
}

// lowestTTL returns the lowest TTL among the records, or fallbackTTL if there are no records.
func lowestTTL(records []dns.RR) time.Duration {
	lowest := fallbackTTL
	for i, rr := range records {
		ttl := time.Duration(rr.Header().Ttl) * time.Second
		if i == 0 || ttl < lowest {
			lowest = ttl
		}
	}
	return lowest
}

func hasType(records []dns.RR, rrtype uint16) bool {
	return slices.ContainsFunc(records, func(rr dns.RR) bool { return rr.Header().Rrtype == rrtype })
}

// hasQueriedType reports whether msg has a record of the queried type, either for the queried name or at the end of its
// CNAME chain.
func hasQueriedType(msg *dns.Msg) bool {
	name := msg.Question[0].Name
	qtype := msg.Question[0].Qtype
	// Follow the CNAME chain one name at a time. The number of steps is limited, because CNAMEs may form a loop.
	for range min(len(msg.Answer), maxCNAMEChain) {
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

// defaultLifetime returns how long msg may be cached when there is no Corefile. That is the lowest TTL of its answer
// records, up to maxDefaultLifetime. A negative answer is also limited by its SOA record (RFC 2308, 5), and is not
// cached without one.
func defaultLifetime(msg *dns.Msg) time.Duration {
	if !isConclusiveRcode(msg.Rcode) {
		return defaultCacheConfig.FailureTTL
	}

	seconds := uint32(math.MaxInt32)
	for _, rr := range msg.Answer {
		seconds = min(seconds, rr.Header().Ttl)
	}

	if msg.Rcode == dns.RcodeNameError || len(msg.Answer) == 0 {
		var negativeTTL uint32
		for _, rr := range msg.Ns {
			if soa, ok := rr.(*dns.SOA); ok {
				negativeTTL = min(soa.Hdr.Ttl, soa.Minttl)
			}
		}
		seconds = min(seconds, negativeTTL)
	}
	return min(time.Duration(seconds)*time.Second, maxDefaultLifetime)
}

// prefetchWindow returns how long before its expiry an answer with the given lifetime may be prefetched.
func (c *CacheConfig) prefetchWindow(lifetime time.Duration) time.Duration {
	window := lifetime / 100 * time.Duration(c.Prefetch.RemainingTTLPercent)
	if c == &defaultCacheConfig {
		return window
	}
	return (window + time.Second - 1).Truncate(time.Second) // CoreDNS rounds up to seconds
}
