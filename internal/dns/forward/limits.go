package forward

import (
	"cmp"
	"fmt"
	"net/netip"

	"github.com/miekg/dns"
)

// Each Rule has limits of its own, so that a dead zone costs the others nothing.
const (
	defaultMaxLookups = 1000   // different queries in progress, unless the Rule has MaxConcurrent
	maxWaiters        = 10_000 // clients' queries that wait for them

	// Any client may fill a limit up to burstPercent. The rest is for clients that have less than sharePercent of it.
	burstPercent, sharePercent = 70, 5
)

// poolUsage is what a Pool has in progress. Forwarder.mu guards it.
type poolUsage struct {
	lookups         int
	waiters         int
	waitersByClient map[netip.Addr]int // waiters of each client
}

func (u *poolUsage) addWaiters(client netip.Addr, n int) {
	u.waiters += n
	u.waitersByClient[client] += n
	if u.waitersByClient[client] == 0 {
		delete(u.waitersByClient, client)
	}
}

func (p *Pool) maxLookups() int { return cmp.Or(p.rule.MaxConcurrent, defaultMaxLookups) }

// maxSockets limits the number of open sockets: one for each lookup, and as many for second attempts.
func (p *Pool) maxSockets() int64 { return 2 * int64(p.maxLookups()) }

// checkLimitsLocked returns the rejection of a query, or nil if there is room for it. Forwarder.mu is held.
func (p *Pool) checkLimitsLocked(client netip.Addr, newLookup bool) *Answer {
	aboveShare := func(used, limit int) bool { // loopback asks for all clients
		return 100*used >= burstPercent*limit && 100*p.usage.waitersByClient[client] >= sharePercent*limit && !client.IsLoopback()
	}

	switch {
	case newLookup && p.usage.lookups >= p.maxLookups():
		return p.rejectLookup()
	case newLookup && aboveShare(p.usage.lookups, p.maxLookups()):
		return p.rejectQuery(dns.RcodeServerFailure, fmt.Sprintf("one client's share of max_concurrent %d", p.maxLookups()))
	case p.usage.waiters >= maxWaiters:
		return p.rejectQuery(dns.RcodeServerFailure, fmt.Sprintf("%d waiting queries", maxWaiters))
	case aboveShare(p.usage.waiters, maxWaiters):
		return p.rejectQuery(dns.RcodeServerFailure, fmt.Sprintf("one client's share of %d waiting queries", maxWaiters))
	}
	return nil
}

// rejectLookup answers REFUSED above the limit of a Corefile, as CoreDNS does.
func (p *Pool) rejectLookup() *Answer {
	if p.rule.MaxConcurrent > 0 {
		return p.rejectQuery(dns.RcodeRefused, fmt.Sprintf("max_concurrent %d", p.rule.MaxConcurrent))
	}
	return p.rejectQuery(dns.RcodeServerFailure, fmt.Sprintf("max_concurrent %d (the default)", defaultMaxLookups))
}

func (p *Pool) rejectQuery(rcode int, limit string) *Answer {
	p.forwarder.metrics.rejected.Inc()
	return &Answer{Rcode: rcode, ExceededLimit: limit + " in the forward for " + p.rule.String()}
}

// tryAcquireLookup counts a lookup that an earlier Rule passes on to p, if the limit of p allows it.
func (f *Forwarder) tryAcquireLookup(p *Pool) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p.usage.lookups >= p.maxLookups() {
		return false
	}
	p.usage.lookups++
	return true
}

// releaseLookup undoes enter.
func (f *Forwarder) releaseLookup(p *Pool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p.usage.lookups--
}
