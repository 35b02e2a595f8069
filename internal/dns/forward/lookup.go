package forward

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

const (
	// firstRoundTimeout is how long a lookup waits after it has queried every upstream once, before it retries. It is
	// short, because a missing reply usually means a lost packet.
	firstRoundTimeout = time.Second

	// attemptTimeout is how long a lookup waits for each upstream when it retries. A slower upstream counts as failed.
	attemptTimeout = 2 * time.Second

	// maxRounds is how many times a lookup with the Fastest policy goes through the list of upstreams.
	maxRounds = 3

	// raceTimeout limits a whole lookup with the Fastest policy. It is below the 5 seconds after which clients give up.
	raceTimeout = 4 * time.Second

	// These two constants bound how long a lookup first waits for an upstream, before it queries the next one in parallel.
	minHedgeDelay = 50 * time.Millisecond
	maxHedgeDelay = 500 * time.Millisecond
)

// race is the state of a lookup under the Fastest policy, which may query several upstreams at the same time.
type race struct {
	pool             *Pool
	req              request
	attempts         []*attempt // still running, oldest first
	results          chan attemptResult
	wg               sync.WaitGroup
	skippedUpstreams []*upstream // replied with an error or a truncated answer; not queried again
	fallbackAnswer   *Answer     // the best of their answers, used if no better one arrives
}

// attempt is a single query to one upstream, on its own socket.
type attempt struct {
	upstream *upstream
	cancel   context.CancelFunc
}

type attemptResult struct {
	attempt *attempt
	answer  *Answer
	err     error
}

// resolveAcrossRules queries the pool's upstreams. If their answer triggers the Rule's next or next_on_nodata option,
// it continues with the next Rule that applies to the name. It returns nil if there is no answer.
func (p *Pool) resolveAcrossRules(ctx context.Context, q request) *Answer {
	var answer *Answer
	if p.rule.Policy == Fastest {
		answer = p.raceUpstreams(ctx, q)
	} else {
		answer = p.queryInOrder(ctx, q)
	}
	if answer == nil || p.next == nil || !p.rule.shouldTryNext(answer) {
		return answer
	}

	next := p.next
	for next != nil && !next.rule.appliesTo(q.fqdn()) {
		next = next.next
	}
	if next == nil {
		return nil
	}

	if !p.forwarder.tryAcquireLookup(next) {
		return next.rejectLookup()
	}
	defer p.forwarder.releaseLookup(next)
	return next.resolveAcrossRules(ctx, q)
}

// raceUpstreams sends hedged queries, and returns the first conclusive answer, which may be NXDOMAIN. When an upstream
// takes longer than usual, it queries the next one too. It keeps listening to all of them, because a slow answer is
// better than none. It returns nil if no upstream answers in time.
func (p *Pool) raceUpstreams(ctx context.Context, q request) *Answer {
	r := &race{pool: p, req: q, results: make(chan attemptResult)}
	defer r.wg.Wait() // runs after cancel below, which ends the remaining attempts

	ctx, cancel := context.WithTimeout(ctx, raceTimeout)
	defer cancel()

	for round := range maxRounds {
		r.req.isRetry = round > 0
		upstreams := p.orderByLatency(time.Now())
		for i, u := range upstreams {
			if slices.Contains(r.skippedUpstreams, u) {
				continue
			}

			r.startAttempt(ctx, u)
			isLast := i == len(upstreams)-1
			if answer := r.awaitAnswer(ctx, hedgeDelay(u, round, isLast)); answer != nil {
				return answer
			}
		}

		allUnusable := len(r.skippedUpstreams) >= len(upstreams)
		if allUnusable && len(r.attempts) == 0 {
			break
		}
	}

	for len(r.attempts) > 0 && ctx.Err() == nil {
		if answer := r.awaitAnswer(ctx, raceTimeout); answer != nil {
			return answer
		}
	}
	return r.fallbackAnswer
}

// hedgeDelay returns how long a race waits for u before it starts the next attempt. isLast is true if u is the last
// upstream of the round.
func hedgeDelay(u *upstream, round int, isLast bool) time.Duration {
	if round > 0 {
		return attemptTimeout
	}
	if isLast {
		return firstRoundTimeout
	}

	delay := 3 * u.estimatedRTT(time.Now())
	return min(max(delay, minHedgeDelay), maxHedgeDelay)
}

// awaitAnswer waits until an attempt finishes or the timeout passes. It returns nil unless that attempt has a usable
// answer.
func (r *race) awaitAnswer(ctx context.Context, timeout time.Duration) *Answer {
	timer := time.NewTimer(timeout)
	defer timer.Stop()

	select {
	case result := <-r.results:
		return r.handleResult(result)
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return nil
	}
}

// handleResult records a finished attempt. It returns the attempt's answer if that ends the race, and nil otherwise.
func (r *race) handleResult(result attemptResult) *Answer {
	if result.err == nil {
		if result.answer.isConclusive() && r.req.acceptsAnswer(result.answer) {
			r.recordLosers(result.attempt)
			return result.answer
		}
		// The upstream replied with an error such as SERVFAIL, or with a truncated answer for a TCP client. Do not ask it
		// again, but keep its answer as a last resort.
		r.skippedUpstreams = append(r.skippedUpstreams, result.attempt.upstream)
		r.fallbackAnswer = withMoreRecords(r.fallbackAnswer, result.answer)
	}

	r.attempts = slices.DeleteFunc(r.attempts, func(a *attempt) bool { return a == result.attempt })
	return nil
}

// recordLosers records a lost race for each upstream that was queried before the winner and has not answered.
func (r *race) recordLosers(winner *attempt) {
	winnerIndex := max(slices.Index(r.attempts, winner), 0) // 0 if startAttempt has evicted the winner
	for _, earlier := range r.attempts[:winnerIndex] {
		if earlier.upstream != winner.upstream {
			earlier.upstream.recordLostRace(time.Now())
		}
	}
}

// startAttempt queries an upstream in a new goroutine. If the pool has too many open sockets, it first cancels the
// oldest attempt of this race.
func (r *race) startAttempt(ctx context.Context, u *upstream) {
	ctx, cancel := context.WithCancel(ctx)
	current := &attempt{upstream: u, cancel: cancel}
	req := r.req

	openSockets := r.pool.openSockets.Add(1)
	if openSockets > r.pool.maxSockets() && len(r.attempts) > 0 {
		r.attempts[0].cancel()
		r.attempts = r.attempts[1:]
	}
	r.attempts = append(r.attempts, current)

	r.wg.Go(func() {
		defer cancel()
		answer, err := r.pool.tryUpstream(ctx, u, req)
		r.pool.openSockets.Add(-1)
		if err != nil && ctx.Err() != nil {
			return // do not report a canceled attempt, or the race would stop waiting for its replacement
		}

		select {
		case r.results <- attemptResult{attempt: current, answer: answer, err: err}:
		case <-ctx.Done():
		}
	})
}

var errNoAnswer = errors.New("no answer for " + attemptTimeout.String())

// tryUpstream queries an upstream once, and updates its round-trip time, health and metrics. After attemptTimeout
// without a reply the upstream counts as failed, although its reply may still arrive.
func (p *Pool) tryUpstream(ctx context.Context, u *upstream, q request) (*Answer, error) {
	if u.everQueried.CompareAndSwap(false, true) {
		p.scheduleLoopProbe(u)
	}

	var timeout time.Duration // 0 for Fastest, which accepts late replies until the lookup ends
	if p.rule.Policy != Fastest {
		timeout = cmp.Or(p.rule.Retries.Timeout, attemptTimeout)
	}

	// Mark the upstream as failed after attemptTimeout, even if the query below keeps waiting for its reply.
	start := time.Now()
	failureTimer := time.AfterFunc(attemptTimeout, func() { p.recordOutcome(u, errNoAnswer) })
	reply, err := u.query(ctx, q, timeout)
	failureRecorded := !failureTimer.Stop()
	now := time.Now()
	elapsed := now.Sub(start)

	// The query was canceled because another upstream was faster, or because the lookup timed out. Count a failure only if
	// it had already waited for attemptTimeout.
	if ctx.Err() != nil {
		u.recordUnanswered(elapsed, now)
		if failureRecorded {
			p.forwarder.metrics.recordAttempt(u, nil, elapsed)
		}
		return nil, ctx.Err()
	}

	var answer *Answer
	if err == nil {
		answer, err = newAnswer(reply, p.cacheConfig)
	}

	if err == nil {
		u.recordRTT(elapsed, now)
	} else {
		u.recordUnanswered(elapsed, now)
	}
	p.forwarder.metrics.recordAttempt(u, answer, elapsed)
	if err == nil || !failureRecorded { // do not count a failure twice, but let a late answer clear it
		p.recordOutcome(u, err)
	}
	return answer, err
}

// recordOutcome records whether an upstream has answered. An upstream that goes down is logged and probed for a loop.
func (p *Pool) recordOutcome(u *upstream, err error) {
	wentDown := u.recordOutcome(err, time.Now())
	if wentDown {
		p.forwarder.cfg.Log.Warn("dns: upstream does not answer", "upstream", u.addr, "error", err)
		p.scheduleLoopProbe(u)
	}
}
