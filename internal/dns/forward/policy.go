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
	defaultMaxFails            = 2
	defaultHealthCheckInterval = 500 * time.Millisecond
	retryTimeout               = 5 * time.Second // of an attempt, as in CoreDNS
	healthCheckTimeout         = time.Second
	minRetryDelay              = 10 * time.Millisecond // keeps retries from spinning when an upstream refuses at once
)

// queryInOrder asks one upstream at a time, as CoreDNS does. The upstreams may know different names, so the next one sees the
// question only if the one before has failed. It returns nil if none has answered.
func (p *Pool) queryInOrder(ctx context.Context, q request) *Answer {
	upstreams := p.orderByPolicy()
	retries := &p.rule.Retries
	attemptsLeft := cmp.Or(retries.MaxAttempts, 2*len(upstreams)) // if negative, it never reaches 0
	failovers, skipped := 0, 0
	deadline := time.Now().Add(retryTimeout)
	var truncated *Answer
	for i := 0; len(upstreams) > 0 && attemptsLeft != 0 && ctx.Err() == nil && time.Now().Before(deadline); i++ {
		if i == len(upstreams) {
			i = 0
			skipped = 0
			q.isRetry = true
			_ = wake.Sleep(ctx, minRetryDelay)
		}

		u := upstreams[i]
		if p.isUnhealthy(u) {
			skipped++
			if skipped < len(upstreams) {
				continue
			}
			if retries.FailFast {
				break
			}
			u = upstreams[rand.IntN(len(upstreams))] // the health checks may be wrong
		}

		answer, err := p.tryUpstream(ctx, u, q)
		if err != nil {
			p.startHealthChecks(u)
			attemptsLeft--
			if skipped == len(upstreams) {
				break
			}
			continue
		}

		if !q.acceptsAnswer(answer) {
			truncated = withMoreRecords(truncated, answer)
			attemptsLeft--
			continue
		}

		failovers++
		if failovers == len(upstreams) || !slices.Contains(retries.FailoverRcodes, answer.Rcode) {
			return answer
		}
	}
	return truncated
}

// orderByPolicy returns the upstreams in the order of the policy, without those that lead back to this server.
func (p *Pool) orderByPolicy() []*upstream {
	list := slices.DeleteFunc(slices.Clone(*p.upstreams.Load()), func(u *upstream) bool { return u.looping.Load() })
	switch {
	case len(list) == 0:
	case p.rule.Policy == Random:
		rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	case p.rule.Policy == RoundRobin:
		first := int(p.roundRobinCounter.Add(1) % uint32(len(list)))
		list = slices.Concat(list[first:first+1], list[:first], list[first+1:])
	}
	return list
}

func (p *Pool) isUnhealthy(u *upstream) bool {
	return p.rule.Retries.MaxFails >= 0 && u.failedHealthChecks.Load() > int64(cmp.Or(p.rule.Retries.MaxFails, defaultMaxFails))
}

// startHealthChecks starts to send health checks to an upstream that has failed, until it answers one.
func (p *Pool) startHealthChecks(u *upstream) {
	retries := &p.rule.Retries
	if retries.MaxFails < 0 || !u.healthCheckRunning.CompareAndSwap(false, true) {
		return
	}

	name := make([]byte, 256)
	n, _ := dns.PackDomainName(dns.Fqdn(retries.HealthCheckDomain), name, 0, nil, false)
	q := request{
		Query:       Query{Name: string(name[:n]), Type: dns.TypeNS},
		noRecursion: retries.HealthCheckNoRec,
		isRetry:     true,
	}

	p.forwarder.poolsWG.Go(func() { // Close waits for the pools only after the caller's lookup has ended
		defer u.healthCheckRunning.Store(false)
		for p.ctx.Err() == nil && slices.Contains(*p.upstreams.Load(), u) {
			ctx, cancel := context.WithTimeout(p.ctx, healthCheckTimeout)
			_, err := u.query(ctx, q, 0)
			cancel()
			if err == nil || errors.Is(err, errMalformed) { // any reply shows that it is alive
				u.failedHealthChecks.Store(0)
				return
			}
			u.failedHealthChecks.Add(1)
			p.forwarder.metrics.recordFailedHealthCheck(u)
			_ = wake.Sleep(p.ctx, max(cmp.Or(retries.HealthCheckInterval, defaultHealthCheckInterval), minRetryDelay))
		}
	})
}
