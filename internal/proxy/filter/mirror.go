package filter

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/upstream"
	"minato/internal/route/table"
	"minato/internal/sys/connlimit"
)

// Limits for copies of requests. A mirror that is slow misses requests, so that nobody waits for it.
const (
	maxCopies     = 64      // on their way to the mirror of an Ingress
	maxPoolCopies = 256     // to that of a route
	maxCopiedBody = 1 << 20 // ingress-nginx accepts no larger bodies by default
)

var errNotCopied = errors.New("the mirror is too slow, or the body is too large")

// mirrors counts the copies of requests that are on their way.
type mirrors struct {
	life    context.Context
	log     *slog.Logger
	sending sync.WaitGroup

	mu     sync.Mutex
	copies map[*upstream.Pool]int
}

// begin counts a copy. It is for no client, because it goes on when its request has ended.
func (m *mirrors) begin(x *exchange, c *requestCopy, limit int) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c.size > maxCopiedBody || m.copies[c.pool] >= limit || x.chain.Budget.IsOverFairShare(x.rule.Source.Namespace) {
		return errNotCopied
	}
	var ok bool
	if c.claim, ok = x.chain.Budget.Acquire(connlimit.Holder{Namespace: x.rule.Source.Namespace}, 2*c.size); !ok {
		return connlimit.ErrBudgetExhausted
	}
	m.copies[c.pool]++
	return nil
}

func (m *mirrors) end(c *requestCopy) {
	c.claim.Release()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.copies[c.pool]--
	if m.copies[c.pool] == 0 {
		delete(m.copies, c.pool)
	}
}

// MirrorsInFlight returns the number of copies that are on their way to mirrors.
func (c *Chain) MirrorsInFlight() (n int) {
	c.mirrors.mu.Lock()
	defer c.mirrors.mu.Unlock()
	for _, copies := range c.mirrors.copies {
		n += copies
	}
	return n
}

// mirror sends copies of the request to other servers. A copy is not copied again, because a mirror may be a host of
// this proxy.
func mirror(x *exchange) bool {
	if len(x.policy.Mirrors)+len(x.rule.Mirrors) == 0 || x.failure != 0 {
		return false
	}

	mark := x.chain.LoopToken + "-copy"
	if slices.Contains(slices.Collect(x.out.Header.Values(passesHeader)), mark) {
		return false
	}

	for i := range x.policy.Mirrors {
		if m := &x.policy.Mirrors[i]; m.Total == 0 || rand.IntN(m.Total) < m.Weight {
			if pool, err := x.poolOf(upstream.Server{URL: m.Server}); err != nil {
				x.debug("ingress: request not copied", err)
			} else {
				x.copyTo(m, pool, maxCopies, mark)
			}
		}
	}

	for _, m := range x.rule.Mirrors {
		if pool := x.routes.Pools.Get(m.Pool); pool.Ready() && (m.Total == 0 || rand.IntN(m.Total) < m.Weight) {
			x.copyTo(&model.Mirror{Server: m.Pool.String()}, pool, maxPoolCopies, mark)
		}
	}
	return false
}

// copyTo sends a copy to a pool, unless limit copies are on their way there.
func (x *exchange) copyTo(m *model.Mirror, pool *upstream.Pool, limit int, mark string) {
	out := &x.out
	c := &requestCopy{mirrors: &x.chain.mirrors, server: m.Server, pool: pool}
	if !m.WithoutBody {
		c.size = out.Body.Length
		if c.size == message.UnknownLength {
			c.size = maxCopiedBody
		}
	}

	if err := c.mirrors.begin(x, c, limit); err != nil {
		c.mirrors.log.Debug("ingress: request not copied", "mirror", c.server, "error", err)
		return
	}

	target := cmp.Or(table.EscapeArgument(x.expand(m.Path), "#"), out.Path+out.Query)
	if !strings.HasPrefix(target, "/") {
		target = "/" + target // a variable must not change the host
	}

	c.request = message.Request{
		Method: strings.Clone(out.Method),
		Host:   strings.Clone(cmp.Or(m.Host, out.Host)),
		Header: out.Header.Clone(),
	}

	c.request.SetTarget(strings.Clone(target))
	if !pool.Upstream.Protocol.UsesHTTP2() {
		c.request.Header.Del("TE")
	}

	c.request.Header.Add(passesHeader, mark)
	switch {
	case x.texts.LimitExceeded():
		c.drop()
	case m.WithoutBody:
		c.send()
	case out.Body.Stream == nil:
		c.add(out.Body.Bytes, io.EOF)
	case out.Body.IsBuffered():
		content, err := io.ReadAll(out.Body.Open())
		c.add(content, cmp.Or(err, io.EOF))
	default:
		x.upload.copies = append(x.upload.copies, c)
	}
}

// requestCopy is a copy of a request. It is sent as soon as the whole body has been read for the backend.
type requestCopy struct {
	mirrors *mirrors
	server  string
	pool    *upstream.Pool
	size    int64 // for which it is counted
	claim   connlimit.Claim
	request message.Request
	body    []byte
	ended   bool // it was sent, or it never will be
}

// add takes what was read of the client's body, and the error with it.
func (c *requestCopy) add(p []byte, err error) {
	switch {
	case c.ended:
	case (err != nil && err != io.EOF) || int64(len(c.body)+len(p)) > c.size:
		c.drop()
	default:
		c.body = append(c.body, p...)
		if err != nil {
			c.send()
		}
	}
}

// drop gives up a copy that was not sent.
func (c *requestCopy) drop() {
	if !c.ended {
		c.ended = true
		c.body = nil
		c.mirrors.end(c)
	}
}

func (c *requestCopy) send() {
	c.ended, c.request.Body = true, message.BytesBody(c.body)
	m := c.mirrors
	m.sending.Go(func() {
		defer m.end(c)
		if _, err := c.pool.Fetch(m.life, &c.request, 0); err != nil {
			m.log.Debug("ingress: request not copied", "mirror", c.server, "error", err)
		}
	})
}
