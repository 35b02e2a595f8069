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
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/upstream"
)

// Limits for copies of requests. A mirror that is slow misses requests, so that nobody waits for it.
const (
	maxCopies     = 64       // on their way to one mirror
	maxPoolCopies = 256      // the same for a pool, which has several backends
	maxCopiedBody = 1 << 20  // ingress-nginx accepts no larger bodies by default
	maxCopyMemory = 64 << 20 // for the bodies of all copies
)

var errNotCopied = errors.New("the mirror is too slow, or the body is too large")

// mirrors counts the copies of requests that are on their way.
type mirrors struct {
	asker   *upstream.Asker
	life    context.Context
	log     *slog.Logger
	sending sync.WaitGroup

	mu     sync.Mutex
	copies map[string]int // by the mirror's server
	memory int64          // for their bodies
}

// begin counts a copy with a body of this size at most.
func (m *mirrors) begin(server string, size int64, limit int) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if size > maxCopiedBody || m.memory+size > maxCopyMemory || m.copies[server] >= limit {
		return errNotCopied
	}
	m.copies[server]++
	m.memory += size
	return nil
}

func (m *mirrors) end(server string, size int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.memory -= size
	if m.copies[server]--; m.copies[server] == 0 {
		delete(m.copies, server)
	}
}

// Copies returns the number of copies that are on their way to mirrors.
func (c *Chain) Copies() (n int) {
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
	mark := x.chain.Mark + "-copy"
	if slices.Contains(slices.Collect(x.out.Header.Values(passesHeader)), mark) {
		return false
	}
	for i := range x.policy.Mirrors {
		if m := &x.policy.Mirrors[i]; m.Total == 0 || rand.IntN(m.Total) < m.Weight {
			x.copyTo(m, nil, mark)
		}
	}
	for _, m := range x.rule.Mirrors {
		if pool := x.routes.Pools.Get(m.Pool); pool.Ready() && (m.Total == 0 || rand.IntN(m.Total) < m.Weight) {
			x.copyTo(&model.Mirror{Server: m.Pool.String()}, pool, mark)
		}
	}
	return false
}

// copyTo sends a copy to a pool, or to the mirror's server if the pool is nil.
func (x *exchange) copyTo(m *model.Mirror, pool *upstream.Pool, mark string) {
	out, limit := &x.out, maxCopies
	if pool != nil {
		limit = maxPoolCopies
	}
	c := &requestCopy{mirrors: &x.chain.mirrors, server: m.Server, pool: pool}
	if !m.WithoutBody {
		if c.size = out.Body.Length; c.size == message.Unknown {
			c.size = maxCopiedBody
		}
	}
	if err := c.mirrors.begin(c.server, c.size, limit); err != nil {
		c.mirrors.log.Debug("ingress: request not copied", "mirror", c.server, "error", err)
		return
	}
	target := cmp.Or(m.Path.Expand(x.variable), out.Path+out.Query)
	if !strings.HasPrefix(target, "/") {
		target = "/" + target // a variable must not change the host
	}
	c.request = message.Request{Method: strings.Clone(out.Method), Host: strings.Clone(cmp.Or(m.Host, out.Host)),
		Header: out.Header.Clone()}
	c.request.SetTarget(strings.Clone(target))
	if pool == nil || !pool.Upstream.Protocol.HTTP2() {
		c.request.Header.Del("TE")
	}
	c.request.Header.Add(passesHeader, mark)
	switch {
	case m.WithoutBody:
		c.send()
	case out.Body.Stream == nil:
		c.add(out.Body.Bytes, io.EOF)
	case out.Body.Whole():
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
	pool    *upstream.Pool // nil: the server is asked by its name
	size    int64          // for which it is counted
	request message.Request
	body    []byte
	ended   bool // it was sent, or it never will be
}

// add takes what was read of the client's body, and the error with it.
func (c *requestCopy) add(p []byte, err error) {
	switch {
	case c.ended:
	case err != nil && err != io.EOF || int64(len(c.body)+len(p)) > c.size:
		c.drop()
	default:
		if c.body = append(c.body, p...); err != nil {
			c.send()
		}
	}
}

// drop gives up a copy that was not sent.
func (c *requestCopy) drop() {
	if !c.ended {
		c.ended, c.body = true, nil
		c.mirrors.end(c.server, c.size)
	}
}

func (c *requestCopy) send() {
	c.ended, c.request.Body = true, message.Bytes(c.body)
	m := c.mirrors
	m.sending.Go(func() {
		defer m.end(c.server, c.size)
		if err := c.deliver(); err != nil {
			m.log.Debug("ingress: request not copied", "mirror", c.server, "error", err)
		}
	})
}

// maxCopyTime bounds a copy for a pool with its answer, which may be a stream without an end.
const maxCopyTime = time.Minute

func (c *requestCopy) deliver() error {
	if c.pool == nil {
		_, _, err := c.mirrors.asker.Ask(c.mirrors.life, c.server, &c.request)
		return err
	}
	call := upstream.Call{Limits: upstream.Limits{AttemptTimeout: maxCopyTime}}
	defer call.End()
	var answer message.Response
	defer answer.Body.Close()
	err := call.RoundTrip(c.mirrors.life, c.pool, &c.request, &answer)
	if err == nil && answer.Body.Stream != nil { // so that the connection is kept
		_, err = io.Copy(io.Discard, io.LimitReader(answer.Body.Stream, maxCopiedBody))
	}
	return err
}
