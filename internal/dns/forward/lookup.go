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
	firstRoundTimeout = time.Second     // for the last upstream in the first round, because lost packets are the usual reason
	attemptTimeout    = 2 * time.Second // in later rounds, and before an upstream counts as silent
	maxRounds         = 3
	raceTimeout       = 4 * time.Second // of a race; clients give up after 5 seconds

	minHedgeDelay, maxHedgeDelay = 50 * time.Millisecond, 500 * time.Millisecond
)

// race is a question that several upstreams may be asked at the same time.
type race struct {
	pool     *Pool
	req      request
	attempts []*attempt // in progress, the oldest first
	results  chan attemptResult
	wg       sync.WaitGroup
	refused  []*upstream
	fallback *Answer // of an upstream in refused
}

// attempt is one upstream that is asked once, on a socket of its own.
type attempt struct {
	upstream *upstream
	cancel   context.CancelFunc
}

type attemptResult struct {
	attempt *attempt
	answer  *Answer
	err     error
}

// resolveWithNext returns the answer of the Rule's upstreams, or of a later Rule to which this one passes the question on. It
// returns nil if there is no answer.
func (p *Pool) resolveWithNext(ctx context.Context, q request) *Answer {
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

	return next.resolveWithNext(ctx, q)
}

// raceUpstreams asks one upstream after the other until one answers, even if the answer is that the name does not exist. It
// asks the next upstream after the time that the one before usually needs, and goes on listening to all of them,
// because a slow answer is better than none. It returns nil if none has answered in time.
func (p *Pool) raceUpstreams(ctx context.Context, q request) *Answer {
	r := &race{pool: p, req: q, results: make(chan attemptResult)}
	defer r.wg.Wait()

	ctx, cancel := context.WithTimeout(ctx, raceTimeout)
	defer cancel()

	for round := range maxRounds {
		r.req.isRetry = round > 0
		order := p.orderByLatency(time.Now())
		for i, u := range order {
			if slices.Contains(r.refused, u) {
				continue
			}
			r.startAttempt(ctx, u)
			if a := r.awaitAnswer(ctx, hedgeDelay(u, round, i == len(order)-1)); a != nil {
				return a
			}
		}

		if len(r.attempts) == 0 && (len(order) == 0 || len(r.refused) >= len(order)) {
			break
		}
	}

	for len(r.attempts) > 0 && ctx.Err() == nil {
		if a := r.awaitAnswer(ctx, raceTimeout); a != nil {
			return a
		}
	}
	return r.fallback
}

// hedgeDelay is how long to wait for an upstream before the next one is asked too.
func hedgeDelay(u *upstream, round int, last bool) time.Duration {
	switch {
	case !last && round == 0:
		return min(max(3*u.estimatedRTT(time.Now()), minHedgeDelay), maxHedgeDelay)
	case round == 0:
		return firstRoundTimeout
	}
	return attemptTimeout
}

// awaitAnswer waits for a result, or until it is time to ask the next upstream. It returns nil without a usable answer.
func (r *race) awaitAnswer(ctx context.Context, wait time.Duration) *Answer {
	t := time.NewTimer(wait)
	defer t.Stop()

	select {
	case got := <-r.results:
		if got.err == nil && got.answer.isConclusive() && r.req.acceptsAnswer(got.answer) {
			for _, earlier := range r.attempts[:max(slices.Index(r.attempts, got.attempt), 0)] {
				if earlier.upstream != got.attempt.upstream {
					earlier.upstream.recordLostRace(time.Now())
				}
			}
			return got.answer
		}
		if got.err == nil {
			r.refused, r.fallback = append(r.refused, got.attempt.upstream), withMoreRecords(r.fallback, got.answer)
		}
		r.attempts = slices.DeleteFunc(r.attempts, func(a *attempt) bool { return a == got.attempt })
	case <-t.C:
	case <-ctx.Done():
	}
	return nil
}

// startAttempt asks one upstream. If too many sockets are open, it cancels the oldest attempt of this question.
func (r *race) startAttempt(ctx context.Context, u *upstream) {
	ctx, cancel := context.WithCancel(ctx)
	next := &attempt{u, cancel}
	q := r.req
	if r.pool.openSockets.Add(1) > r.pool.maxSockets() && len(r.attempts) > 0 {
		r.attempts[0].cancel()
		r.attempts = r.attempts[1:]
	}

	r.attempts = append(r.attempts, next)
	r.wg.Go(func() {
		defer cancel()
		a, err := r.pool.tryUpstream(ctx, u, q)
		r.pool.openSockets.Add(-1)
		if err != nil && ctx.Err() != nil {
			return // as a result, the cancellation would end the wait for the attempt that has replaced this one
		}
		select {
		case r.results <- attemptResult{next, a, err}:
		case <-ctx.Done():
		}
	})
}

var errNoAnswer = errors.New("no answer for " + attemptTimeout.String())

// tryUpstream asks an upstream once, and records the outcome. An upstream that is silent for long counts as failed, but may
// still answer.
func (p *Pool) tryUpstream(ctx context.Context, u *upstream, q request) (*Answer, error) {
	if u.everQueried.CompareAndSwap(false, true) {
		p.scheduleLoopProbe(u)
	}

	began := time.Now()
	silence := time.AfterFunc(attemptTimeout, func() { p.recordOutcome(u, errNoAnswer) })
	var timeout time.Duration // a race listens to all upstreams until it ends
	if p.rule.Policy != Fastest {
		timeout = cmp.Or(p.rule.Retries.Timeout, attemptTimeout)
	}

	m, err := u.query(ctx, q, timeout)
	noted := !silence.Stop()
	now := time.Now()
	took := now.Sub(began)
	if ctx.Err() != nil { // another upstream was faster, which is no failure, or the time is over
		u.recordRTT(took, now, true)
		if noted {
			p.forwarder.metrics.recordAttempt(u, nil, took)
		}
		return nil, ctx.Err()
	}

	var a *Answer
	if err == nil {
		a, err = newAnswer(m, p.cacheConfig)
	}

	u.recordRTT(took, now, err != nil)
	p.forwarder.metrics.recordAttempt(u, a, took)
	if err == nil || !noted {
		p.recordOutcome(u, err)
	}
	return a, err
}

// recordOutcome records whether an upstream has answered.
func (p *Pool) recordOutcome(u *upstream, err error) {
	if u.recordOutcome(err, time.Now()) {
		p.forwarder.cfg.Log.Warn("dns: upstream does not answer", "upstream", u.addr, "error", err)
		p.scheduleLoopProbe(u)
	}
}
