package filter

import (
	"cmp"
	"maps"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"minato/internal/model"
)

// enforceRateLimits rejects the request if its client exceeds a request rate or a concurrency limit.
func enforceRateLimits(x *exchange) bool {
	if x.policy.Limits == nil && len(x.guards) == 0 {
		return false
	}
	return x.checkAllRules(enforceRuleRateLimits)
}

func enforceRuleRateLimits(x *exchange) bool {
	if x.policy.Limits == nil {
		return false
	}

	key := limiterKey{source: x.rule.Source, configMap: x.policy.ProtectionConfigMap}
	release, ok := x.chain.limiters.acquire(key, x.policy.Limits, x.clientAddr, x.startTime)
	if ok {
		x.holdRateLimit(release)
		return false
	}

	// An Ingress responds as ingress-nginx does, whose classes can configure a separate status for each kind of limit.
	status := http.StatusServiceUnavailable
	switch {
	case x.gateway != nil:
		status = http.StatusTooManyRequests
	case x.nginxClass == nil:
	case x.chain.limiters.isAtConnLimit(key, x.clientAddr):
		status = cmp.Or(x.nginxClass.ConnLimitStatus, status)
	default:
		status = cmp.Or(x.nginxClass.RateLimitStatus, status)
	}
	return x.reject(model.CauseLimited, status, "This client has sent too many requests.")
}

// holdRateLimit arranges for release to be called when the request ends.
func (x *exchange) holdRateLimit(release func()) {
	earlier := x.releaseRateLimit
	if earlier == nil {
		x.releaseRateLimit = release
		return
	}

	x.releaseRateLimit = func() {
		earlier()
		release()
	}
}

// limiterKey identifies the requests that are counted together: those of an Ingress, or those of the rules of one route
// that name the same ConfigMap.
type limiterKey struct {
	source    model.ObjectRef
	configMap string // empty for an Ingress
}

// rateLimiterTable holds the rate limit state of each limiterKey. Entries that are unused for limiterIdleTTL may be
// dropped.
type rateLimiterTable struct {
	mu       sync.Mutex
	bySource map[model.ObjectRef]limitersByConfigMap // two levels, so that forget needs no search
	sweptAt  time.Time                               // when the idle limiters were last dropped
}

type limitersByConfigMap map[string]*clientLimiter

// clientLimiter tracks the request rate and the concurrent requests of each client, for one limiterKey.
type clientLimiter struct {
	limits               *model.RateLimits
	perSecond, perMinute rateLimiter
	inFlight             map[netip.Addr]int
	lastUsedAt           time.Time
}

// limiterIdleTTL is how long the state of an idle limiter is kept. Per-minute limits need at least several minutes.
const limiterIdleTTL = time.Hour

// acquire counts a request against the client's limits, and returns false if it exceeds one of them. On success, the
// caller must call release when the request ends.
func (s *rateLimiterTable) acquire(
	key limiterKey, limits *model.RateLimits, client netip.Addr, now time.Time,
) (release func(), ok bool) {
	if limits.Exempts(client) {
		return func() {}, true
	}
	client = clientKey(client)

	s.mu.Lock()
	defer s.mu.Unlock()

	// Start with fresh counters if this is the first request, or if the limits have changed. Any other change of
	// the Ingress or ConfigMap keeps the counters.
	limiter := s.bySource[key.source][key.configMap]
	if limiter == nil || !limiter.limits.Equal(limits) {
		limiter = s.resetLimiterLocked(key, limits, now)
	}
	limiter.limits = limits // next time, comparing the pointers is enough
	limiter.lastUsedAt = now

	if limits.Connections > 0 && limiter.inFlight[client] >= limits.Connections {
		return nil, false
	}
	if !limiter.perSecond.allow(client, now) || !limiter.perMinute.allow(client, now) {
		return nil, false
	}
	if limits.Connections == 0 {
		return func() {}, true
	}

	limiter.inFlight[client]++
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()

		limiter.inFlight[client]--
		if limiter.inFlight[client] == 0 {
			delete(limiter.inFlight, client)
		}
	}, true
}

// clientKey returns the address under which a client is counted. IPv6 clients are counted by their /64 network, because
// one client can use every address in it.
func clientKey(addr netip.Addr) netip.Addr {
	if !addr.Is6() {
		return addr
	}
	network, _ := addr.Prefix(64)
	return network.Addr()
}

// isAtConnLimit reports whether a client has reached the limit of concurrent requests.
func (s *rateLimiterTable) isAtConnLimit(key limiterKey, client netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	limiter := s.bySource[key.source][key.configMap]
	if limiter == nil || limiter.limits.Connections <= 0 {
		return false
	}
	return limiter.inFlight[clientKey(client)] >= limiter.limits.Connections
}

// dropIdleLocked drops the idle limiters. It visits all of them, so it does that only once in limiterIdleTTL. The
// caller must hold s.mu.
func (s *rateLimiterTable) dropIdleLocked(now time.Time) {
	if now.Sub(s.sweptAt) < limiterIdleTTL {
		return
	}
	s.sweptAt = now

	isIdle := func(_ string, limiter *clientLimiter) bool {
		return len(limiter.inFlight) == 0 && now.Sub(limiter.lastUsedAt) > limiterIdleTTL
	}
	for source, limiters := range s.bySource {
		maps.DeleteFunc(limiters, isIdle)
		if len(limiters) == 0 {
			delete(s.bySource, source)
		}
	}
}

// resetLimiterLocked installs a new limiter for a key. The caller must hold s.mu.
func (s *rateLimiterTable) resetLimiterLocked(
	key limiterKey, limits *model.RateLimits, now time.Time,
) *clientLimiter {
	s.dropIdleLocked(now)

	if s.bySource == nil {
		s.bySource = map[model.ObjectRef]limitersByConfigMap{}
	}
	if s.bySource[key.source] == nil {
		s.bySource[key.source] = limitersByConfigMap{}
	}

	limiter := &clientLimiter{
		limits:    limits,
		perSecond: newRateLimiter(limits.PerSecond, limits.Burst, time.Second),
		perMinute: newRateLimiter(limits.PerMinute, limits.Burst, time.Minute),
		inFlight:  map[netip.Addr]int{},
	}
	s.bySource[key.source][key.configMap] = limiter
	return limiter
}

// forget drops the limiters of a deleted Ingress or route.
func (s *rateLimiterTable) forget(source model.ObjectRef) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.bySource, source)
}

// maxTrackedClients bounds the memory of a rateLimiter. When its dueAt map reaches this size, the map becomes
// olderDueAt, and the clients in the previous olderDueAt are forgotten.
const maxTrackedClients = 1 << 16

// rateLimiter limits the request rate of each client with the generic cell rate algorithm (GCRA). It stores one
// timestamp per client: the time at which the client's next request is due at the allowed rate.
type rateLimiter struct {
	interval          time.Duration // between two requests at the allowed rate; 0 means no limit
	burst             time.Duration // how long before its due time a request is still allowed
	dueAt, olderDueAt map[netip.Addr]time.Time
}

// newRateLimiter returns a limiter for the given number of requests per period. 0 requests means no limit.
func newRateLimiter(requests, burstMultiplier int, period time.Duration) rateLimiter {
	if requests == 0 {
		return rateLimiter{}
	}
	return rateLimiter{
		interval: period / time.Duration(requests),
		burst:    period * time.Duration(burstMultiplier),
		dueAt:    map[netip.Addr]time.Time{},
	}
}

// allow reports whether the client may send a request now, and counts the request if so.
func (r *rateLimiter) allow(client netip.Addr, now time.Time) bool {
	if r.interval == 0 {
		return true
	}

	dueAt, inCurrent := r.dueAt[client]
	if !inCurrent {
		dueAt = r.olderDueAt[client]
	}
	if dueAt.Before(now) {
		dueAt = now
	}
	if dueAt.Sub(now) > r.burst {
		return false
	}

	// To bound memory, start a new map when this one is full, and forget the clients in the older map.
	if !inCurrent && len(r.dueAt) >= maxTrackedClients {
		r.olderDueAt = r.dueAt
		r.dueAt = map[netip.Addr]time.Time{}
	}
	r.dueAt[client] = dueAt.Add(r.interval)
	return true
}
