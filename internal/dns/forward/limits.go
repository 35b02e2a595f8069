package forward

import (
	"cmp"
	"fmt"
	"net/netip"

	"github.com/miekg/dns"
)

// These limits apply to each Rule separately, so that a zone with dead upstreams does not affect other zones.
const (
	defaultMaxLookups = 1000   // distinct queries in flight, unless Rule.MaxConcurrent is set
	maxWaiters        = 10_000 // client queries that are waiting for a lookup

	// To keep one client from starving the others, a fair share applies once a limit is congestedPercent full. A client is
	// then rejected if its own queries take up clientSharePercent of the limit or more.
	congestedPercent   = 70
	clientSharePercent = 5
)

// poolUsage counts the work that a Pool has in flight. Forwarder.mu guards it.
type poolUsage struct {
	lookups         int
	waiters         int
	waitersByClient map[netip.Addr]int
}

func (u *poolUsage) addWaiters(client netip.Addr, n int) {
	u.waiters += n
	u.waitersByClient[client] += n
	if u.waitersByClient[client] == 0 {
		delete(u.waitersByClient, client)
	}
}

func (p *Pool) maxLookups() int { return cmp.Or(p.rule.MaxConcurrent, defaultMaxLookups) }

// maxSockets returns the limit on open sockets. It allows two per lookup, so that each can query a second upstream.
func (p *Pool) maxSockets() int64 { return 2 * int64(p.maxLookups()) }

// checkLimitsLocked returns the answer with which a client's query is rejected, or nil if the query is within all
// limits. needsLookup is true if the query cannot join a running lookup. The caller must hold Forwarder.mu.
func (p *Pool) checkLimitsLocked(client netip.Addr, needsLookup bool) *Answer {
	switch {
	case needsLookup && p.usage.lookups >= p.maxLookups():
		return p.rejectLookup()
	case needsLookup && p.exceedsFairShare(client, p.usage.lookups, p.maxLookups()):
		limit := fmt.Sprintf("one client's share of max_concurrent %d", p.maxLookups())
		return p.rejectQuery(dns.RcodeServerFailure, limit)
	case p.usage.waiters >= maxWaiters:
		limit := fmt.Sprintf("%d waiting queries", maxWaiters)
		return p.rejectQuery(dns.RcodeServerFailure, limit)
	case p.exceedsFairShare(client, p.usage.waiters, maxWaiters):
		limit := fmt.Sprintf("one client's share of %d waiting queries", maxWaiters)
		return p.rejectQuery(dns.RcodeServerFailure, limit)
	}
	return nil
}

// exceedsFairShare reports whether a limit is nearly reached and this client already uses a large part of it. Loopback
// clients are exempt, because they relay the queries of many other clients.
func (p *Pool) exceedsFairShare(client netip.Addr, used, limit int) bool {
	if 100*used < congestedPercent*limit || client.IsLoopback() {
		return false
	}
	return 100*p.usage.waitersByClient[client] >= clientSharePercent*limit
}

// rejectLookup returns the answer for a query that exceeds the lookup limit. That is REFUSED if the Corefile sets the
// limit, as in CoreDNS, and SERVFAIL for the default limit.
func (p *Pool) rejectLookup() *Answer {
	if p.rule.MaxConcurrent > 0 {
		return p.rejectQuery(dns.RcodeRefused, fmt.Sprintf("max_concurrent %d", p.rule.MaxConcurrent))
	}
	return p.rejectQuery(dns.RcodeServerFailure, fmt.Sprintf("max_concurrent %d (the default)", defaultMaxLookups))
}

// rejectQuery counts a rejected query and returns its answer. limit describes the exceeded limit for the log.
func (p *Pool) rejectQuery(rcode int, limit string) *Answer {
	p.forwarder.metrics.rejectedQueries.Inc()
	return &Answer{Rcode: rcode, ExceededLimit: limit + " in the forward for " + p.rule.String()}
}

// tryAcquireLookup counts a lookup against the concurrency limit of p, and returns false if that limit is reached. It
// is used when the "next" option of another forward rule passes a query to p.
func (f *Forwarder) tryAcquireLookup(p *Pool) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p.usage.lookups >= p.maxLookups() {
		return false
	}
	p.usage.lookups++
	return true
}

// releaseLookup frees the room that tryAcquireLookup reserved.
func (f *Forwarder) releaseLookup(p *Pool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p.usage.lookups--
}
