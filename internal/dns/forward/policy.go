package forward

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/miekg/dns"

	"minato/internal/sys/wake"
)

const (
	defaultMaxFails   = 2
	defaultCheckEvery = 500 * time.Millisecond
	lastStart         = 5 * time.Second // of an attempt, as in CoreDNS
	checkTimeout      = time.Second
	minPause          = 10 * time.Millisecond // keeps retries from spinning when an upstream refuses at once
)

// inTurn asks one upstream at a time, as CoreDNS does. The upstreams may know different names, so the next one sees the
// question only if the one before has failed. It returns nil if none has answered.
func (p *Pool) inTurn(ctx context.Context, q request) *Answer {
	list := p.listed()
	retries := &p.rule.Retries
	attempts := cmp.Or(retries.MaxAttempts, 2*len(list)) // if negative, it never reaches 0
	failovers, skipped := 0, 0
	deadline := time.Now().Add(lastStart)
	var partial *Answer
	for i := 0; len(list) > 0 && attempts != 0 && ctx.Err() == nil && time.Now().Before(deadline); i++ {
		if i == len(list) {
			i = 0
			skipped = 0
			q.again = true
			_ = wake.Sleep(ctx, minPause)
		}

		u := list[i]
		if p.unhealthy(u) {
			skipped++
			if skipped < len(list) {
				continue
			}
			if retries.FailFast {
				break
			}
			u = list[rand.IntN(len(list))] // the health checks may be wrong
		}

		a, err := p.try(ctx, u, q)
		if err != nil {
			p.checkHealth(u)
			attempts--
			if skipped == len(list) {
				break
			}
			continue
		}

		if !q.accepts(a) {
			partial = fuller(partial, a)
			attempts--
			continue
		}

		failovers++
		if failovers == len(list) || !slices.Contains(retries.FailoverRcodes, a.Rcode) {
			return a
		}
	}
	return partial
}

// listed returns the upstreams in the order of the policy, without those that lead back to this server.
func (p *Pool) listed() []*upstream {
	list := slices.DeleteFunc(slices.Clone(*p.list.Load()), func(u *upstream) bool { return u.loop.Load() })
	switch {
	case len(list) == 0:
	case p.rule.Policy == Random:
		rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	case p.rule.Policy == RoundRobin:
		first := int(p.turn.Add(1) % uint32(len(list)))
		list = slices.Concat(list[first:first+1], list[:first], list[first+1:])
	}
	return list
}

func (p *Pool) unhealthy(u *upstream) bool {
	return p.rule.Retries.MaxFails >= 0 && u.failedChecks.Load() > int64(cmp.Or(p.rule.Retries.MaxFails, defaultMaxFails))
}

// checkHealth starts to send health checks to an upstream that has failed, until it answers one.
func (p *Pool) checkHealth(u *upstream) {
	retries := &p.rule.Retries
	if retries.MaxFails < 0 || !u.checking.CompareAndSwap(false, true) {
		return
	}

	name := make([]byte, 256)
	n, _ := dns.PackDomainName(dns.Fqdn(retries.HealthCheckDomain), name, 0, nil, false)
	q := request{
		Query:       Query{Name: string(name[:n]), Type: dns.TypeNS},
		noRecursion: retries.HealthCheckNoRec,
		again:       true,
	}

	p.f.pools.Go(func() { // Close waits for the pools only after the caller's lookup has ended
		defer u.checking.Store(false)
		for p.ctx.Err() == nil && slices.Contains(*p.list.Load(), u) {
			ctx, cancel := context.WithTimeout(p.ctx, checkTimeout)
			_, err := u.ask(ctx, q, 0)
			cancel()
			if err == nil || errors.Is(err, errMalformed) { // any reply shows that it is alive
				u.failedChecks.Store(0)
				return
			}
			u.failedChecks.Add(1)
			p.f.metrics.failedCheck(u)
			_ = wake.Sleep(p.ctx, max(cmp.Or(retries.HealthCheckInterval, defaultCheckEvery), minPause))
		}
	})
}
