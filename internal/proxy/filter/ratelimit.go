package filter

import (
	"cmp"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"minato/internal/model"
)

// enforceRateLimits answers the requests of clients that send too many.
func enforceRateLimits(x *exchange) bool {
	if x.policy.Limits == nil {
		return false
	}

	var ok bool
	if x.releaseLimiter, ok = x.chain.limiters.acquire(x.rule.Source.ObjectName, x.policy.Limits, x.clientAddr, x.startTime); ok {
		return false
	}

	status := http.StatusServiceUnavailable
	if c := x.nginxClass; c != nil && x.chain.limiters.isAtConnLimit(x.rule.Source.ObjectName, x.clientAddr) {
		status = cmp.Or(c.ConnLimitStatus, status)
	} else if c != nil {
		status = cmp.Or(c.RateLimitStatus, status)
	}
	return x.reject(status, "This client has sent too many requests.")
}

// limiterSet bound what each client may do with each Ingress. An Ingress that nobody has used for a while is forgotten.
type limiterSet struct {
	mu        sync.Mutex
	byIngress map[model.IngressName]*ingressLimiter
}

// ingressLimiter counts the requests of the clients of one Ingress.
type ingressLimiter struct {
	limits               *model.RateLimits
	perSecond, perMinute rateLimiter
	inFlight             map[netip.Addr]int
	lastUsedAt           time.Time
}

// limiterIdleTTL is how long an Ingress is remembered without requests. A rate per minute needs some minutes.
const limiterIdleTTL = time.Hour

// acquire counts a request, unless its client has sent too many. Then it returns false. done must be called when the
// request ends.
func (l *limiterSet) acquire(i model.IngressName, limits *model.RateLimits, client netip.Addr, now time.Time) (done func(),
	ok bool) {
	if limits.Exempts(client) {
		return func() {}, true
	}

	client = clientKey(client)
	l.mu.Lock()
	defer l.mu.Unlock()

	c := l.byIngress[i]
	if c == nil || c.limits != limits {
		c = l.resetLimiterLocked(i, limits, now)
	}

	c.lastUsedAt = now
	if (limits.Connections > 0 && c.inFlight[client] >= limits.Connections) || !c.perSecond.allow(client, now) ||
		!c.perMinute.allow(client, now) {
		return nil, false
	}
	if limits.Connections == 0 {
		return func() {}, true
	}

	c.inFlight[client]++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		c.inFlight[client]--
		if c.inFlight[client] == 0 {
			delete(c.inFlight, client)
		}
	}, true
}

// clientKey returns the key for an address. An IPv6 client has all addresses of its network.
func clientKey(a netip.Addr) netip.Addr {
	network, _ := a.Prefix(64)
	if a.Is6() {
		return network.Addr()
	}
	return a
}

// isAtConnLimit reports whether a client has as many running requests as it may have.
func (l *limiterSet) isAtConnLimit(i model.IngressName, client netip.Addr) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.byIngress[i]
	return c != nil && c.limits.Connections > 0 && c.inFlight[clientKey(client)] >= c.limits.Connections
}

func (l *limiterSet) resetLimiterLocked(i model.IngressName, limits *model.RateLimits, now time.Time) *ingressLimiter {
	for name, c := range l.byIngress {
		if now.Sub(c.lastUsedAt) > limiterIdleTTL {
			delete(l.byIngress, name)
		}
	}

	if l.byIngress == nil {
		l.byIngress = map[model.IngressName]*ingressLimiter{}
	}

	l.byIngress[i] = &ingressLimiter{
		limits:    limits,
		perSecond: newRateLimiter(limits.PerSecond, limits.Burst, time.Second),
		perMinute: newRateLimiter(limits.PerMinute, limits.Burst, time.Minute),
		inFlight:  map[netip.Addr]int{},
	}
	return l.byIngress[i]
}

// forget frees the limiter of a deleted Ingress.
func (l *limiterSet) forget(i model.IngressName) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.byIngress, i)
}

// maxTrackedClients bounds the memory of a rate. When it has seen so many clients, it forgets those that were not seen since
// it last did so.
const maxTrackedClients = 1 << 16

// rateLimiter allows a number of requests per time to each client. It remembers one time for each: when the client will have
// used up what it has taken (the generic cell rate algorithm).
type rateLimiter struct {
	interval, burst   time.Duration // zero interval: no limit
	current, previous map[netip.Addr]time.Time
}

func newRateLimiter(n, burst int, per time.Duration) rateLimiter {
	if n == 0 {
		return rateLimiter{}
	}
	interval := per / time.Duration(n)
	return rateLimiter{interval: interval, burst: per * time.Duration(burst), current: map[netip.Addr]time.Time{}}
}

func (r *rateLimiter) allow(client netip.Addr, now time.Time) bool {
	if r.interval == 0 {
		return true
	}

	until, ok := r.current[client]
	if !ok {
		until = r.previous[client]
	}
	if until.Before(now) {
		until = now
	}
	if until.Sub(now) > r.burst {
		return false
	}
	if !ok && len(r.current) >= maxTrackedClients {
		r.previous = r.current
		r.current = map[netip.Addr]time.Time{}
	}

	r.current[client] = until.Add(r.interval)
	return true
}
