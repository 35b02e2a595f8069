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
	firstPatience = time.Second     // for the last upstream in the first round, because lost packets are the usual reason
	patience      = 2 * time.Second // in later rounds, and before an upstream counts as silent
	rounds        = 3
	budget        = 4 * time.Second // of a race; clients give up after 5 seconds

	hedgeMin, hedgeMax = 50 * time.Millisecond, 500 * time.Millisecond
)

// race is a question that several upstreams may be asked at the same time.
type race struct {
	pool     *Pool
	q        request
	attempts []*attempt // in progress, the oldest first
	results  chan result
	wg       sync.WaitGroup
	refused  []*upstream
	last     *Answer // of an upstream in refused
}

// attempt is one upstream that is asked once, on a socket of its own.
type attempt struct {
	u      *upstream
	cancel context.CancelFunc
}

type result struct {
	of  *attempt
	a   *Answer
	err error
}

// resolve returns the answer of the Rule's upstreams, or of a later Rule to which this one passes the question on. It
// returns nil if there is no answer.
func (p *Pool) resolve(ctx context.Context, q request) *Answer {
	var a *Answer
	if p.rule.Policy == Fastest {
		a = p.race(ctx, q)
	} else {
		a = p.inTurn(ctx, q)
	}

	if a == nil || p.next == nil || !p.rule.passesOn(a) {
		return a
	}

	next := p.next
	for next != nil && !next.rule.handles(q.text()) {
		next = next.next
	}

	if next == nil {
		return nil
	}
	if !p.f.enter(next) {
		return next.rejectLookup()
	}
	defer p.f.leave(next)

	return next.resolve(ctx, q)
}

// race asks one upstream after the other until one answers, even if the answer is that the name does not exist. It
// asks the next upstream after the time that the one before usually needs, and goes on listening to all of them,
// because a slow answer is better than none. It returns nil if none has answered in time.
func (p *Pool) race(ctx context.Context, q request) *Answer {
	r := &race{pool: p, q: q, results: make(chan result)}
	defer r.wg.Wait()

	ctx, cancel := context.WithTimeout(ctx, budget)
	defer cancel()

	for round := range rounds {
		r.q.again = round > 0
		order := p.order(time.Now())
		for i, u := range order {
			if slices.Contains(r.refused, u) {
				continue
			}
			r.start(ctx, u)
			if a := r.await(ctx, pause(u, round, i == len(order)-1)); a != nil {
				return a
			}
		}

		if len(r.attempts) == 0 && (len(order) == 0 || len(r.refused) >= len(order)) {
			break
		}
	}

	for len(r.attempts) > 0 && ctx.Err() == nil {
		if a := r.await(ctx, budget); a != nil {
			return a
		}
	}
	return r.last
}

// pause is how long to wait for an upstream before the next one is asked too.
func pause(u *upstream, round int, last bool) time.Duration {
	switch {
	case !last && round == 0:
		return min(max(3*u.usual(time.Now()), hedgeMin), hedgeMax)
	case round == 0:
		return firstPatience
	}
	return patience
}

// await waits for a result, or until it is time to ask the next upstream. It returns nil without a usable answer.
func (r *race) await(ctx context.Context, wait time.Duration) *Answer {
	t := time.NewTimer(wait)
	defer t.Stop()

	select {
	case got := <-r.results:
		if got.err == nil && got.a.usable() && r.q.accepts(got.a) {
			for _, earlier := range r.attempts[:max(slices.Index(r.attempts, got.of), 0)] {
				if earlier.u != got.of.u {
					earlier.u.overtaken(time.Now())
				}
			}
			return got.a
		}
		if got.err == nil {
			r.refused, r.last = append(r.refused, got.of.u), fuller(r.last, got.a)
		}
		r.attempts = slices.DeleteFunc(r.attempts, func(a *attempt) bool { return a == got.of })
	case <-t.C:
	case <-ctx.Done():
	}
	return nil
}

// start asks one upstream. If too many sockets are open, it cancels the oldest attempt of this question.
func (r *race) start(ctx context.Context, u *upstream) {
	ctx, cancel := context.WithCancel(ctx)
	next := &attempt{u, cancel}
	q := r.q
	if r.pool.sockets.Add(1) > r.pool.maxSockets() && len(r.attempts) > 0 {
		r.attempts[0].cancel()
		r.attempts = r.attempts[1:]
	}

	r.attempts = append(r.attempts, next)
	r.wg.Go(func() {
		defer cancel()
		a, err := r.pool.try(ctx, u, q)
		r.pool.sockets.Add(-1)
		if err != nil && ctx.Err() != nil {
			return // as a result, the cancellation would end the wait for the attempt that has replaced this one
		}
		select {
		case r.results <- result{next, a, err}:
		case <-ctx.Done():
		}
	})
}

var errSilent = errors.New("no answer for " + patience.String())

// try asks an upstream once, and records the outcome. An upstream that is silent for long counts as failed, but may
// still answer.
func (p *Pool) try(ctx context.Context, u *upstream, q request) (*Answer, error) {
	if u.asked.CompareAndSwap(false, true) {
		p.suspect(u)
	}

	began := time.Now()
	silence := time.AfterFunc(patience, func() { p.note(u, errSilent) })
	var timeout time.Duration // a race listens to all upstreams until it ends
	if p.rule.Policy != Fastest {
		timeout = cmp.Or(p.rule.Retries.Timeout, patience)
	}

	m, err := u.ask(ctx, q, timeout)
	noted := !silence.Stop()
	now := time.Now()
	took := now.Sub(began)
	if ctx.Err() != nil { // another upstream was faster, which is no failure, or the time is over
		u.took(took, now, true)
		if noted {
			p.f.metrics.upstream(u, nil, took)
		}
		return nil, ctx.Err()
	}

	var a *Answer
	if err == nil {
		a, err = newAnswer(m, p.caching)
	}

	u.took(took, now, err != nil)
	p.f.metrics.upstream(u, a, took)
	if err == nil || !noted {
		p.note(u, err)
	}
	return a, err
}

// note records whether an upstream has answered.
func (p *Pool) note(u *upstream, err error) {
	if u.note(err, time.Now()) {
		p.f.cfg.Log.Warn("dns: upstream does not answer", "upstream", u.addr, "error", err)
		p.suspect(u)
	}
}
