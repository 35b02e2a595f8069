package filter

import (
	"cmp"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"minato/internal/model"
)

// limitRequests answers the requests of clients that send too many.
func limitRequests(x *exchange) bool {
	if x.policy.Limits == nil {
		return false
	}

	var ok bool
	if x.release, ok = x.chain.limiters.take(x.rule.Source.ObjectName, x.policy.Limits, x.addr, x.start); ok {
		return false
	}

	status := http.StatusServiceUnavailable
	if c := x.class; c != nil && x.chain.limiters.full(x.rule.Source.ObjectName, x.addr) {
		status = cmp.Or(c.ConnLimitStatus, status)
	} else if c != nil {
		status = cmp.Or(c.RateLimitStatus, status)
	}
	return x.refuse(status, "This client has sent too many requests.")
}

// limiters bound what each client may do with each Ingress. An Ingress that nobody has used for a while is forgotten.
type limiters struct {
	mu  sync.Mutex
	all map[model.IngressName]*limiter
}

// limiter counts the requests of the clients of one Ingress.
type limiter struct {
	limits         *model.RateLimits
	second, minute rate
	running        map[netip.Addr]int
	used           time.Time
}

// idleLimiter is how long an Ingress is remembered without requests. A rate per minute needs some minutes.
const idleLimiter = time.Hour

// take counts a request, unless its client has sent too many. Then it returns false. done must be called when the
// request ends.
func (l *limiters) take(i model.IngressName, limits *model.RateLimits, client netip.Addr, now time.Time) (done func(),
	ok bool) {
	if limits.Exempts(client) {
		return func() {}, true
	}

	client = clientOf(client)
	l.mu.Lock()
	defer l.mu.Unlock()

	c := l.all[i]
	if c == nil || c.limits != limits {
		c = l.add(i, limits, now)
	}

	c.used = now
	if (limits.Connections > 0 && c.running[client] >= limits.Connections) || !c.second.take(client, now) ||
		!c.minute.take(client, now) {
		return nil, false
	}
	if limits.Connections == 0 {
		return func() {}, true
	}

	c.running[client]++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		c.running[client]--
		if c.running[client] == 0 {
			delete(c.running, client)
		}
	}, true
}

// clientOf returns the key for an address. An IPv6 client has all addresses of its network.
func clientOf(a netip.Addr) netip.Addr {
	network, _ := a.Prefix(64)
	if a.Is6() {
		return network.Addr()
	}
	return a
}

// full reports whether a client has as many running requests as it may have.
func (l *limiters) full(i model.IngressName, client netip.Addr) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.all[i]
	return c != nil && c.limits.Connections > 0 && c.running[clientOf(client)] >= c.limits.Connections
}

func (l *limiters) add(i model.IngressName, limits *model.RateLimits, now time.Time) *limiter {
	for name, c := range l.all {
		if now.Sub(c.used) > idleLimiter {
			delete(l.all, name)
		}
	}

	if l.all == nil {
		l.all = map[model.IngressName]*limiter{}
	}

	l.all[i] = &limiter{
		limits:  limits,
		second:  newRate(limits.PerSecond, limits.Burst, time.Second),
		minute:  newRate(limits.PerMinute, limits.Burst, time.Minute),
		running: map[netip.Addr]int{},
	}
	return l.all[i]
}

// forget frees the limiter of a deleted Ingress.
func (l *limiters) forget(i model.IngressName) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.all, i)
}

// maxClients bounds the memory of a rate. When it has seen so many clients, it forgets those that were not seen since
// it last did so.
const maxClients = 1 << 16

// rate allows a number of requests per time to each client. It remembers one time for each: when the client will have
// used up what it has taken (the generic cell rate algorithm).
type rate struct {
	interval, burst time.Duration // zero interval: no limit
	recent, older   map[netip.Addr]time.Time
}

func newRate(n, burst int, per time.Duration) rate {
	if n == 0 {
		return rate{}
	}
	interval := per / time.Duration(n)
	return rate{interval: interval, burst: per * time.Duration(burst), recent: map[netip.Addr]time.Time{}}
}

func (r *rate) take(client netip.Addr, now time.Time) bool {
	if r.interval == 0 {
		return true
	}

	until, ok := r.recent[client]
	if !ok {
		until = r.older[client]
	}
	if until.Before(now) {
		until = now
	}
	if until.Sub(now) > r.burst {
		return false
	}
	if !ok && len(r.recent) >= maxClients {
		r.older = r.recent
		r.recent = map[netip.Addr]time.Time{}
	}

	r.recent[client] = until.Add(r.interval)
	return true
}
