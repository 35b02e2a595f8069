// Package forward looks up names at upstream DNS servers, and caches the answers.
//
//	forward.go   Forwarder: shares lookups between clients
//	limits.go    how many queries a Rule and a client may have in progress
//	rule.go      the settings of a `forward`
//	cacheconfig.go   the settings of a `cache`, and how long they let an answer live
//	cache.go     the cache, with stale answers and early renewal
//	answer.go    an answer in wire format, ready to be sent many times
//	lookup.go    asks upstreams that are equals, without waiting long for a slow one
//	policy.go    asks upstreams one at a time, by a policy of CoreDNS, and checks their health
//	pool.go      the upstreams of a zone, and the order in which they are asked
//	upstream.go  one upstream, with its usual response time and its failures
//	exchange.go  sends a question over UDP, TCP or TLS, and reads the answer
//	stream.go    keeps connections over TCP and TLS for the next question
//	loop.go      finds upstreams that send questions back to this server
//	metrics.go   metrics with CoreDNS's names
//
// It does not listen for clients (package server does), and does not validate DNSSEC.
package forward

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/miekg/dns"

	"minato/internal/sys/netns"
)

// Query is what clients want to know. Equal questions have the same answer.
type Query struct {
	Name             string // wire format, in lower case
	Type             uint16
	DNSSEC           bool // with signatures (DO)
	CheckingDisabled bool // even if the upstream cannot validate it (CD)
}

// fqdn returns the name as it is written.
func (q Query) fqdn() string {
	name, _, _ := dns.UnpackDomainName([]byte(q.Name), 0) // the server has parsed it before
	return name
}

// Client is the sender of a question.
type Client struct {
	Addr netip.Addr
	TCP  bool
	EDNS bool // its query has an OPT record
	AD   bool
}

// Config is what a Forwarder needs.
type Config struct {
	ListenAddrs []netip.AddrPort // where this server listens; these are never upstreams
	Netns       netns.NS         // namespace from which upstreams are asked
	ServerLabel string           // name of this server in metrics
	Log         *slog.Logger

	// ClusterCIDRs has the ranges of Services and pods, which may not be reachable from Netns. Upstreams in these ranges
	// are asked from ClusterNetns.
	ClusterCIDRs []netip.Prefix
	ClusterNetns netns.NS
}

// Forwarder asks upstreams. It asks equal questions at the same time only once, which limits the work and prevents
// birthday attacks (CVE-2023-30464). Create it with New. It is safe for concurrent use.
type Forwarder struct {
	cfg     Config
	dial    func(ctx context.Context, network string, from netip.Addr, to netip.AddrPort) (net.Conn, error)
	cache   cache
	probes  sync.Map // wire name of a probe in progress -> *atomic.Bool, true when it came back
	metrics *metrics

	ctx       context.Context // of all lookups
	cancel    context.CancelFunc
	lookupsWG sync.WaitGroup // of all lookups
	poolsWG   sync.WaitGroup // of the updates and health checks of all pools

	mu      sync.Mutex
	lookups map[lookupKey]*lookup
	closed  bool
}

// lookupKey keeps clients over TCP apart, because a lookup for clients over UDP may end with a partial answer.
type lookupKey struct {
	cacheKey
	overTCP bool
}

// lookup is a question in progress.
type lookup struct {
	staleAnswer *Answer  // the stale answer, once clients have waited too long; guarded by Forwarder.mu
	waiters     []waiter // guarded by Forwarder.mu
}

// waiter is a client that waits for an answer.
type waiter struct {
	client  netip.Addr
	deliver func(*Answer)
}

// New returns a Forwarder without upstreams.
func New(cfg Config) *Forwarder {
	f := &Forwarder{cfg: cfg, dial: cfg.dialUpstream, lookups: map[lookupKey]*lookup{}}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	f.metrics = newMetrics(cfg.ServerLabel, &f.cache)
	return f
}

// Cancel ends all lookups. Their clients get SERVFAIL.
func (f *Forwarder) Cancel() { f.cancel() }

// Close waits for all lookups, and then ends the Forwarder. New questions get SERVFAIL.
func (f *Forwarder) Close() {
	f.mu.Lock()
	f.closed = true
	f.mu.Unlock()
	f.lookupsWG.Wait()
	f.cancel()
	f.poolsWG.Wait()
}

// ClearCache removes all answers, because new upstreams may answer differently.
func (f *Forwarder) ClearCache() { f.cache.clear() }

// LookupCache returns the answer in the cache, or nil. It renews answers that are often used before they expire.
func (p *Pool) LookupCache(q Query) *Answer {
	f := p.forwarder
	if len(p.cacheConfig.Zones) == 0 {
		return nil
	}

	f.metrics.cacheRequests.Inc()
	answer, prefetch := f.cache.get(cacheKey{q, p}, time.Now())
	if answer == nil {
		f.metrics.cacheMisses.Inc()
		return nil
	}

	f.metrics.cacheHits[answer.kindIndex()].Inc()
	if answer.stale {
		f.metrics.servedStale.Inc()
	}
	if prefetch {
		f.startPrefetch(p, q)
	}
	return answer
}

// Resolve looks up the answer for a client, and then calls deliver once, possibly before Ask returns.
func (p *Pool) Resolve(q Query, client Client, deliver func(*Answer)) {
	f := p.forwarder
	f.mu.Lock()
	l := f.lookups[lookupKey{cacheKey{q, p}, client.TCP}]
	var now *Answer
	switch {
	case l != nil && l.staleAnswer != nil:
		now = l.staleAnswer
		f.metrics.servedStale.Inc()
	case f.closed:
		now = &Answer{Rcode: dns.RcodeServerFailure}
	default:
		now = p.checkLimitsLocked(client.Addr, l == nil)
	}

	if now == nil {
		p.usage.addWaiters(client.Addr, 1)
		if l == nil {
			l = f.startLookupLocked(p, request{Query: q, overTCP: client.TCP, edns: client.EDNS, ad: client.AD})
		}
		l.waiters = append(l.waiters, waiter{client.Addr, deliver})
	}

	f.mu.Unlock()
	if now != nil {
		deliver(now)
	}
}

// PendingQueries returns the number of clients' questions that wait for an answer.
func (f *Forwarder) PendingQueries() (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, l := range f.lookups {
		n += len(l.waiters)
	}
	return n
}

// startPrefetch refreshes a cached answer if the limits allow it.
func (f *Forwarder) startPrefetch(p *Pool, q Query) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lookups[lookupKey{cacheKey: cacheKey{q, p}}] == nil && p.usage.lookups < (p.maxLookups()+1)/2 && !f.closed {
		f.metrics.prefetches.Inc()
		f.startLookupLocked(p, request{Query: q, edns: true, ad: true})
	}
}

// startLookupLocked begins a lookup. f.mu is held.
func (f *Forwarder) startLookupLocked(p *Pool, q request) *lookup {
	l := new(lookup)
	f.lookups[lookupKey{cacheKey{q.Query, p}, q.overTCP}] = l
	p.usage.lookups++
	f.lookupsWG.Go(func() { f.runLookup(l, p, q) })
	return l
}

// runLookup asks the upstreams and answers every client that waits. If the settings allow it, clients get a stale answer when
// no upstream answers, or when they have waited for long.
func (f *Forwarder) runLookup(l *lookup, p *Pool, q request) {
	key := cacheKey{q.Query, p}
	if stale := f.cache.getStale(key, time.Now()); stale != nil && p.cacheConfig.ServeStale.VerifyTimeout > 0 {
		timer := time.AfterFunc(p.cacheConfig.ServeStale.VerifyTimeout, func() {
			f.mu.Lock()
			l.staleAnswer = stale
			f.mu.Unlock()
			f.deliverToWaiters(l, p, stale)
		})
		defer timer.Stop()
	}

	answer := p.resolveWithNext(f.ctx, q)
	if answer == nil {
		answer = newFailureAnswer(q.Query, p.cacheConfig)
	} else if answer.Truncated && answer.Answers == 0 && q.overTCP { // over TCP, a client would take it for NODATA
		answer = &Answer{Rcode: dns.RcodeServerFailure}
	}

	answer = f.cache.put(key, answer, time.Now())
	f.mu.Lock()
	delete(f.lookups, lookupKey{key, q.overTCP}) // the next client starts a new lookup
	p.usage.lookups--
	f.mu.Unlock()
	f.deliverToWaiters(l, p, answer)
}

// deliverToWaiters gives an answer to all clients that wait for a lookup.
func (f *Forwarder) deliverToWaiters(l *lookup, p *Pool, a *Answer) {
	f.mu.Lock()
	waiters := l.waiters
	l.waiters = nil
	for _, w := range waiters {
		p.usage.addWaiters(w.client, -1)
	}
	f.mu.Unlock()
	if a.stale {
		f.metrics.servedStale.Add(float64(len(waiters)))
	}
	for _, w := range waiters {
		w.deliver(a)
	}
}
