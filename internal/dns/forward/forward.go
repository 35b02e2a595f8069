// Package forward resolves names through upstream DNS servers, and caches the answers.
//
//	forward.go      Forwarder: merges identical queries from different clients into one lookup
//	limits.go       limits the queries in flight, per Rule and per client
//	rule.go         the settings of a forward directive
//	cacheconfig.go  the settings of a cache directive, and the TTLs that follow from them
//	cache.go        the cache, with stale answers and prefetching
//	answer.go       an answer in wire format, ready to be sent many times
//	lookup.go       races equivalent upstreams, so that a slow one does not delay the answer
//	policy.go       queries upstreams one at a time by a CoreDNS policy, and checks their health
//	pool.go         the upstreams of a Rule, and the order in which they are tried
//	upstream.go     one upstream, with its round-trip time and failure counts
//	exchange.go     sends a query over UDP, TCP or TLS, and reads the reply
//	connpool.go     reuses TCP and TLS connections
//	loop.go         detects upstreams that forward queries back to this server
//	metrics.go      metrics with the same names as in CoreDNS
//
// This package does not listen for clients (package server does), and does not validate DNSSEC.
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

// Query holds the parts of a DNS query that determine its answer. Clients with equal queries share one answer.
type Query struct {
	Name             string // in lower-case wire format
	Type             uint16
	DNSSECOK         bool // the DO bit: include signatures
	CheckingDisabled bool // the CD bit: answer even if DNSSEC validation fails
}

// fqdn returns the query name as text, with its final dot.
func (q Query) fqdn() string {
	name, _, _ := dns.UnpackDomainName([]byte(q.Name), 0) // the server has already validated the name
	return name
}

// Client describes who sent a query, and how.
type Client struct {
	Addr netip.Addr
	TCP  bool
	EDNS bool // the query has an OPT record
	AD   bool // the query has the AD bit set
}

// Config configures a Forwarder.
type Config struct {
	ListenAddrs []netip.AddrPort // this server's own addresses, which are skipped as upstreams
	Netns       netns.NS         // network namespace from which upstreams are queried
	ServerLabel string           // value of the "server" label in metrics
	Log         *slog.Logger

	// ClusterCIDRs lists the Service and pod ranges, which may be unreachable from Netns. Upstreams in these ranges are
	// queried from ClusterNetns.
	ClusterCIDRs []netip.Prefix
	ClusterNetns netns.NS
}

// Forwarder sends queries to upstreams. It merges identical concurrent queries into one lookup, which saves work and
// prevents birthday attacks (CVE-2023-30464). Create it with New. It is safe for concurrent use.
type Forwarder struct {
	cfg               Config
	dial              func(ctx context.Context, network string, from netip.Addr, to netip.AddrPort) (net.Conn, error)
	cache             cache
	runningLoopProbes sync.Map // maps each probe's query name to an *atomic.Bool that DetectLoop sets
	metrics           *metrics

	ctx       context.Context // parent context of all lookups and pools
	cancel    context.CancelFunc
	lookupsWG sync.WaitGroup
	poolsWG   sync.WaitGroup // tracks the watchers and health checks of all pools

	mu      sync.Mutex
	lookups map[lookupKey]*lookup
	closed  bool
}

// lookupKey identifies the lookup that a client can join. TCP clients get separate lookups, because a lookup for UDP
// clients may end with a truncated answer.
type lookupKey struct {
	cacheKey
	overTCP bool
}

// lookup is an upstream query in flight. Forwarder.mu guards its fields.
type lookup struct {
	staleAnswer *Answer // served to new clients once the lookup exceeds ServeStale.VerifyTimeout
	waiters     []waiter
}

// waiter is a client that is waiting for the result of a lookup.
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

// Cancel aborts all lookups. Their clients get SERVFAIL.
func (f *Forwarder) Cancel() { f.cancel() }

// Close waits for the running lookups and then shuts the Forwarder down. New queries get SERVFAIL.
func (f *Forwarder) Close() {
	f.mu.Lock()
	f.closed = true
	f.mu.Unlock()

	f.lookupsWG.Wait()
	f.cancel()
	f.poolsWG.Wait()
}

// ClearCache removes all cached answers. It is needed when the upstreams change, because new ones may answer
// differently.
func (f *Forwarder) ClearCache() { f.cache.clear() }

// LookupCache returns the cached answer to q, or nil. It refreshes stale answers, and popular ones that are about to
// expire, in the background.
func (p *Pool) LookupCache(q Query) *Answer {
	f := p.forwarder
	if len(p.cacheConfig.Zones) == 0 { // the server block has no cache directive
		return nil
	}

	f.metrics.cacheRequests.Inc()
	answer, refresh := f.cache.get(p.keyFor(q), time.Now())
	if answer == nil {
		f.metrics.cacheMisses.Inc()
		return nil
	}

	f.metrics.cacheHits[answer.metricTypeIndex()].Inc()
	if answer.isStale {
		f.metrics.servedStale.Inc()
	}
	if refresh {
		f.startPrefetch(p, q)
	}
	return answer
}

// Resolve looks up q for a client and calls deliver exactly once with the answer. That call may happen before Resolve
// returns.
func (p *Pool) Resolve(q Query, client Client, deliver func(*Answer)) {
	immediate := p.joinLookup(q, client, deliver)
	if immediate != nil {
		deliver(immediate)
	}
}

// joinLookup adds the client to the waiters of the lookup for q, starting the lookup if necessary, and returns nil. If
// the client should not wait, it returns a stale answer or a rejection instead.
func (p *Pool) joinLookup(q Query, client Client, deliver func(*Answer)) *Answer {
	f := p.forwarder
	f.mu.Lock()
	defer f.mu.Unlock()

	// If a lookup for this query is running and has exceeded ServeStale.VerifyTimeout, answer from the expired cache
	// entry.
	running := f.lookups[lookupKey{cacheKey: p.keyFor(q), overTCP: client.TCP}]
	if running != nil && running.staleAnswer != nil {
		f.metrics.servedStale.Inc()
		return running.staleAnswer
	}
	if f.closed {
		return &Answer{Rcode: dns.RcodeServerFailure}
	}

	needsLookup := running == nil
	if rejection := p.checkLimitsLocked(client.Addr, needsLookup); rejection != nil {
		return rejection
	}

	p.usage.addWaiters(client.Addr, 1)
	if needsLookup {
		running = f.startLookupLocked(p, request{Query: q, overTCP: client.TCP, useEDNS: client.EDNS, clientSetAD: client.AD})
	}
	running.waiters = append(running.waiters, waiter{client: client.Addr, deliver: deliver})
	return nil
}

// keyFor returns the key of a query in the cache and among the running lookups.
func (p *Pool) keyFor(q Query) cacheKey { return cacheKey{Query: q, pool: p} }

// PendingQueries returns the number of client queries that are waiting for an upstream.
func (f *Forwarder) PendingQueries() (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, l := range f.lookups {
		n += len(l.waiters)
	}
	return n
}

// startPrefetch refreshes a cached answer in the background. It does nothing if half of the pool's lookup limit is
// already in use.
func (f *Forwarder) startPrefetch(p *Pool, q Query) {
	f.mu.Lock()
	defer f.mu.Unlock()

	inFlight := f.lookups[lookupKey{cacheKey: p.keyFor(q)}] != nil
	busy := p.usage.lookups >= (p.maxLookups()+1)/2
	if inFlight || busy || f.closed {
		return
	}

	f.metrics.prefetches.Inc()
	f.startLookupLocked(p, request{Query: q, useEDNS: true, clientSetAD: true})
}

// startLookupLocked registers a lookup and runs it in a new goroutine. The caller must hold f.mu.
func (f *Forwarder) startLookupLocked(p *Pool, q request) *lookup {
	l := new(lookup)
	f.lookups[lookupKey{cacheKey: p.keyFor(q.Query), overTCP: q.overTCP}] = l
	p.usage.lookups++
	f.lookupsWG.Go(func() { f.runLookup(l, p, q) })
	return l
}

// runLookup queries the upstreams, caches the result, and delivers it to all waiting clients. If ServeStale allows it,
// clients get a stale answer when the upstreams fail or take too long.
func (f *Forwarder) runLookup(l *lookup, p *Pool, q request) {
	key := p.keyFor(q.Query)
	verifyTimeout := p.cacheConfig.ServeStale.VerifyTimeout
	// If the upstreams are too slow, give the waiting clients the stale answer. The lookup goes on to refresh the cache.
	if stale := f.cache.getStale(key, time.Now()); stale != nil && verifyTimeout > 0 {
		timer := time.AfterFunc(verifyTimeout, func() {
			f.mu.Lock()
			l.staleAnswer = stale
			f.mu.Unlock()
			f.deliverToWaiters(l, p, stale)
		})
		defer timer.Stop()
	}

	answer := p.resolveAcrossRules(f.ctx, q)
	switch {
	case answer == nil:
		answer = newFailureAnswer(q.Query, p.cacheConfig)
	case answer.Truncated && answer.Answers == 0 && q.overTCP: // a TCP client would read this as "no records"
		answer = &Answer{Rcode: dns.RcodeServerFailure}
	}
	answer = f.cache.put(key, answer, time.Now()) // may return the older cached answer, if this one is worse

	f.mu.Lock()
	delete(f.lookups, lookupKey{cacheKey: key, overTCP: q.overTCP}) // the next client starts a new lookup
	p.usage.lookups--
	f.mu.Unlock()

	f.deliverToWaiters(l, p, answer)
}

// deliverToWaiters sends an answer to all clients that are waiting for the lookup, and removes them from it.
func (f *Forwarder) deliverToWaiters(l *lookup, p *Pool, a *Answer) {
	f.mu.Lock()
	waiters := l.waiters
	l.waiters = nil
	for _, w := range waiters {
		p.usage.addWaiters(w.client, -1)
	}
	f.mu.Unlock()

	if a.isStale {
		f.metrics.servedStale.Add(float64(len(waiters)))
	}
	for _, w := range waiters {
		w.deliver(a)
	}
}
