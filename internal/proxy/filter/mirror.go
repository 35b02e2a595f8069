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
	maxIngressMirrorRequests = 64      // on their way to the mirror of an Ingress
	maxRouteMirrorRequests   = 256     // to that of a route
	maxMirrorBodySize        = 1 << 20 // ingress-nginx accepts no larger bodies by default
)

var errMirrorSkipped = errors.New("the mirror is too slow, or the body is too large")

// mirrorTracker counts the copies of requests that are on their way.
type mirrorTracker struct {
	baseCtx context.Context
	log     *slog.Logger
	senders sync.WaitGroup

	mu             sync.Mutex
	inFlightByPool map[*upstream.Pool]int
}

// acquire counts a copy. It is for no client, because it goes on when its request has ended.
func (m *mirrorTracker) acquire(x *exchange, req *mirrorRequest, limit int) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if req.maxBodySize > maxMirrorBodySize || m.inFlightByPool[req.pool] >= limit || x.chain.Budget.IsOverFairShare(x.rule.Source.Namespace) {
		return errMirrorSkipped
	}
	var ok bool
	if req.claim, ok = x.chain.Budget.Acquire(connlimit.Holder{Namespace: x.rule.Source.Namespace}, 2*req.maxBodySize); !ok {
		return connlimit.ErrBudgetExhausted
	}
	m.inFlightByPool[req.pool]++
	return nil
}

func (m *mirrorTracker) release(req *mirrorRequest) {
	req.claim.Release()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.inFlightByPool[req.pool]--
	if m.inFlightByPool[req.pool] == 0 {
		delete(m.inFlightByPool, req.pool)
	}
}

// MirrorsInFlight returns the number of copies that are on their way to mirrors.
func (c *Chain) MirrorsInFlight() (n int) {
	c.mirrors.mu.Lock()
	defer c.mirrors.mu.Unlock()
	for _, copies := range c.mirrors.inFlightByPool {
		n += copies
	}
	return n
}

// mirrorToServers sends copies of the request to other servers. A copy is not copied again, because a mirror may be a host of
// this proxy.
func mirrorToServers(x *exchange) bool {
	if len(x.policy.Mirrors)+len(x.rule.Mirrors) == 0 || x.errorPageStatus != 0 {
		return false
	}

	mark := x.chain.LoopToken + "-copy"
	if slices.Contains(slices.Collect(x.out.Header.Values(passesHeader)), mark) {
		return false
	}

	for i := range x.policy.Mirrors {
		if m := &x.policy.Mirrors[i]; m.Total == 0 || rand.IntN(m.Total) < m.Weight {
			if pool, err := x.serverPool(upstream.Server{URL: m.Server}); err != nil {
				x.logDebug("ingress: request not copied", err)
			} else {
				x.startMirrorRequest(m, pool, maxIngressMirrorRequests, mark)
			}
		}
	}

	for _, m := range x.rule.Mirrors {
		if pool := x.routes.Pools.Get(m.Pool); pool.Ready() && (m.Total == 0 || rand.IntN(m.Total) < m.Weight) {
			x.startMirrorRequest(&model.Mirror{Server: m.Pool.String()}, pool, maxRouteMirrorRequests, mark)
		}
	}
	return false
}

// startMirrorRequest sends a copy to a pool, unless limit copies are on their way there.
func (x *exchange) startMirrorRequest(m *model.Mirror, pool *upstream.Pool, limit int, mark string) {
	out := &x.out
	c := &mirrorRequest{tracker: &x.chain.mirrors, server: m.Server, pool: pool}
	if !m.WithoutBody {
		c.maxBodySize = out.Body.Length
		if c.maxBodySize == message.UnknownLength {
			c.maxBodySize = maxMirrorBodySize
		}
	}

	if err := c.tracker.acquire(x, c, limit); err != nil {
		c.tracker.log.Debug("ingress: request not copied", "mirror", c.server, "error", err)
		return
	}

	target := cmp.Or(table.EscapeArgument(x.expandTemplate(m.Path), "#"), out.Path+out.Query)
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
	case x.expander.LimitExceeded():
		c.discard()
	case m.WithoutBody:
		c.send()
	case out.Body.Stream == nil:
		c.appendBody(out.Body.Bytes, io.EOF)
	case out.Body.IsBuffered():
		content, err := io.ReadAll(out.Body.Open())
		c.appendBody(content, cmp.Or(err, io.EOF))
	default:
		x.upload.mirrors = append(x.upload.mirrors, c)
	}
}

// mirrorRequest is a copy of a request. It is sent as soon as the whole body has been read for the backend.
type mirrorRequest struct {
	tracker     *mirrorTracker
	server      string
	pool        *upstream.Pool
	maxBodySize int64 // for which it is counted
	claim       connlimit.Claim
	request     message.Request
	body        []byte
	done        bool // it was sent, or it never will be
}

// appendBody takes what was read of the client's body, and the error with it.
func (c *mirrorRequest) appendBody(p []byte, err error) {
	switch {
	case c.done:
	case (err != nil && err != io.EOF) || int64(len(c.body)+len(p)) > c.maxBodySize:
		c.discard()
	default:
		c.body = append(c.body, p...)
		if err != nil {
			c.send()
		}
	}
}

// discard gives up a copy that was not sent.
func (r *mirrorRequest) discard() {
	if !r.done {
		r.done = true
		r.body = nil
		r.tracker.release(r)
	}
}

func (c *mirrorRequest) send() {
	c.done, c.request.Body = true, message.BytesBody(c.body)
	m := c.tracker
	m.senders.Go(func() {
		defer m.release(c)
		if _, err := c.pool.Fetch(m.baseCtx, &c.request, 0); err != nil {
			m.log.Debug("ingress: request not copied", "mirror", c.server, "error", err)
		}
	})
}
