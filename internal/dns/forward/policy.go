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
	retryTimeout               = 5 * time.Second // no new attempt starts after this time, as in CoreDNS
	healthCheckTimeout         = time.Second
	minRetryDelay              = 10 * time.Millisecond // prevents a busy loop when an upstream fails immediately
)

// queryInOrder queries one upstream at a time, as CoreDNS does. The upstreams may know different names, so it moves on
// only after one has failed. If none gives an acceptable answer, it returns the best truncated one, or else nil.
func (p *Pool) queryInOrder(ctx context.Context, q request) *Answer {
	upstreams := p.orderByPolicy()
	if len(upstreams) == 0 {
		return nil
	}

	retries := &p.rule.Retries
	attemptsLeft := cmp.Or(retries.MaxAttempts, 2*len(upstreams)) // negative means no limit
	deadline := time.Now().Add(retryTimeout)
	var answersReceived, unhealthyCount int
	var truncated *Answer // the best answer that the client cannot accept

	for i := 0; attemptsLeft != 0 && ctx.Err() == nil && time.Now().Before(deadline); i++ {
		if i == len(upstreams) { // start another round
			i = 0
			unhealthyCount = 0
			q.isRetry = true
			_ = wake.Sleep(ctx, minRetryDelay)
		}

		// Skip unhealthy upstreams, unless that would skip all of them in this round.
		u := upstreams[i]
		if p.isUnhealthy(u) {
			unhealthyCount++
			if unhealthyCount < len(upstreams) {
				continue
			}
			if retries.FailFast {
				break
			}
			u = upstreams[rand.IntN(len(upstreams))] // all upstreams look unhealthy, but the checks may be wrong
		}

		answer, err := p.tryUpstream(ctx, u, q)
		if err != nil {
			p.startHealthChecks(u)
			attemptsLeft--
			if unhealthyCount == len(upstreams) {
				break // all upstreams are unhealthy, and the one tried at random has failed too
			}
			continue
		}

		// A TCP client cannot use a truncated answer, so keep it only as a last resort.
		if !q.acceptsAnswer(answer) {
			truncated = withMoreRecords(truncated, answer)
			attemptsLeft--
			continue
		}

		// Try the next upstream if the failover option lists this response code, but only up to one answer per upstream.
		answersReceived++
		if answersReceived == len(upstreams) || !slices.Contains(retries.FailoverRcodes, answer.Rcode) {
			return answer
		}
	}
	return truncated
}

// orderByPolicy returns the upstreams in the order in which the Rule's policy tries them. It leaves out upstreams that
// loop back to this server.
func (p *Pool) orderByPolicy() []*upstream {
	upstreams := slices.Clone(*p.upstreams.Load())
	upstreams = slices.DeleteFunc(upstreams, func(u *upstream) bool { return u.loopsBack.Load() })
	if len(upstreams) == 0 {
		return upstreams
	}

	switch p.rule.Policy {
	case Random:
		rand.Shuffle(len(upstreams), func(i, j int) { upstreams[i], upstreams[j] = upstreams[j], upstreams[i] })
	case RoundRobin:
		first := int(p.roundRobinCounter.Add(1) % uint32(len(upstreams)))
		// Move the chosen upstream to the front. The others keep their order.
		upstreams = slices.Concat(upstreams[first:first+1], upstreams[:first], upstreams[first+1:])
	}
	return upstreams
}

// isUnhealthy reports whether an upstream has failed more consecutive health checks than the Rule allows.
func (p *Pool) isUnhealthy(u *upstream) bool {
	maxFails := cmp.Or(p.rule.Retries.MaxFails, defaultMaxFails)
	return maxFails >= 0 && u.failedHealthChecks.Load() > int64(maxFails)
}

// startHealthChecks starts checking an upstream that has failed, unless health checks are disabled or already running.
func (p *Pool) startHealthChecks(u *upstream) {
	retries := &p.rule.Retries
	if retries.MaxFails < 0 || !u.healthCheckRunning.CompareAndSwap(false, true) {
		return
	}

	// As in CoreDNS, a health check is an NS query. isRetry makes it open a new connection instead of reusing an idle one.
	name := make([]byte, 256)
	nameLen, _ := dns.PackDomainName(dns.Fqdn(retries.HealthCheckDomain), name, 0, nil, false)
	check := request{
		Query:       Query{Name: string(name[:nameLen]), Type: dns.TypeNS},
		noRecursion: retries.HealthCheckNoRecursion,
		isRetry:     true,
	}

	// This cannot race with poolsWG.Wait: the caller is a running lookup, and Forwarder.Close waits for all lookups first.
	p.forwarder.poolsWG.Go(func() {
		defer u.healthCheckRunning.Store(false)
		p.checkUntilHealthy(u, check)
	})
}

// checkUntilHealthy repeats a health check until the upstream replies, the upstream is removed, or the pool is closed.
func (p *Pool) checkUntilHealthy(u *upstream, check request) {
	interval := cmp.Or(p.rule.Retries.HealthCheckInterval, defaultHealthCheckInterval)
	interval = max(interval, minRetryDelay)

	for p.ctx.Err() == nil && slices.Contains(*p.upstreams.Load(), u) {
		ctx, cancel := context.WithTimeout(p.ctx, healthCheckTimeout)
		_, err := u.query(ctx, check, noTimeout)
		cancel()
		if err == nil || errors.Is(err, errMalformed) { // any reply shows that the upstream is alive
			u.failedHealthChecks.Store(0)
			return
		}

		u.failedHealthChecks.Add(1)
		p.forwarder.metrics.recordFailedHealthCheck(u)
		_ = wake.Sleep(p.ctx, interval)
	}
}
