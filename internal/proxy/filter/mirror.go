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

// Limits for mirrored requests. Requests beyond them are not mirrored, so that a slow mirror never delays a client.
const (
	maxIngressMirrorRequests = 64      // concurrent requests to one mirror of an Ingress
	maxRouteMirrorRequests   = 256     // concurrent requests to one mirror of a Gateway API route
	maxMirrorBodySize        = 1 << 20 // the default body size limit of ingress-nginx
)

var errMirrorSkipped = errors.New("the mirror is too slow, or the body is too large")

// mirrorTracker counts and limits the mirrored requests in flight.
type mirrorTracker struct {
	baseCtx context.Context
	log     *slog.Logger
	sendWG  sync.WaitGroup

	mu             sync.Mutex
	inFlightByPool map[*upstream.Pool]int
}

// acquire reserves a slot and memory for a mirrored request. It charges only the namespace and not the client, because
// the mirrored request may outlive the original one.
func (m *mirrorTracker) acquire(x *exchange, req *mirrorRequest, maxInFlight int) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	budget := x.chain.Budget
	namespace := x.rule.Source.Namespace
	overLimit := req.maxBodySize > maxMirrorBodySize || m.inFlightByPool[req.pool] >= maxInFlight
	if overLimit || budget.IsOverFairShare(namespace) {
		return errMirrorSkipped
	}

	var ok bool
	req.budgetClaim, ok = budget.Acquire(connlimit.ClaimOwner{Namespace: namespace}, 2*req.maxBodySize)
	if !ok {
		return connlimit.ErrBudgetExhausted
	}
	m.inFlightByPool[req.pool]++
	return nil
}

func (m *mirrorTracker) release(req *mirrorRequest) {
	req.budgetClaim.Release()

	m.mu.Lock()
	defer m.mu.Unlock()

	m.inFlightByPool[req.pool]--
	if m.inFlightByPool[req.pool] == 0 {
		delete(m.inFlightByPool, req.pool)
	}
}

// MirrorsInFlight returns the number of mirrored requests that have not finished.
func (c *Chain) MirrorsInFlight() int {
	c.mirrors.mu.Lock()
	defer c.mirrors.mu.Unlock()

	var total int
	for _, count := range c.mirrors.inFlightByPool {
		total += count
	}
	return total
}

// mirrorToServers sends copies of the request to the rule's mirrors, and never answers the request. A mirror's URL may
// lead back to this proxy, so each copy is marked, and a marked request is not mirrored again.
func mirrorToServers(x *exchange) bool {
	if !x.hasMirrors() || x.errorPageStatus != 0 {
		return false
	}

	copyToken := x.chain.LoopToken + "-copy"
	tokens := slices.Collect(x.out.Header.Values(loopTokenHeader))
	if slices.Contains(tokens, copyToken) {
		return false
	}

	// The mirrors of an Ingress are given as URLs.
	for i := range x.policy.Mirrors {
		mirror := &x.policy.Mirrors[i]
		if !isSampled(mirror.Weight, mirror.WeightTotal) {
			continue
		}
		pool, err := x.serverPool(upstream.Server{URL: mirror.Server, VerifyTLS: x.nginxClass == nil})
		if err != nil {
			x.logDebug("ingress: request not copied", err)
			continue
		}
		x.startMirrorRequest(mirror, pool, maxIngressMirrorRequests, copyToken)
	}

	// The mirrors of a Gateway API route are Services, which have pools in the plan.
	for _, mirror := range x.rule.Mirrors {
		pool := x.routes.Pools.Get(mirror.Pool)
		if pool.Ready() && isSampled(mirror.Weight, mirror.Total) {
			x.startMirrorRequest(&model.Mirror{Server: mirror.Pool.String()}, pool, maxRouteMirrorRequests, copyToken)
		}
	}
	return false
}

func (x *exchange) hasMirrors() bool { return len(x.policy.Mirrors)+len(x.rule.Mirrors) > 0 }

// isSampled returns true with the probability weight/total, or always if total is 0.
func isSampled(weight, total int) bool { return total == 0 || rand.IntN(total) < weight }

// startMirrorRequest sends a copy of the backend request to pool, unless maxInFlight copies are already in flight to
// it. If the body is being streamed, the copy is sent once the upload is complete.
func (x *exchange) startMirrorRequest(mirror *model.Mirror, pool *upstream.Pool, maxInFlight int, copyToken string) {
	out := &x.out
	req := &mirrorRequest{tracker: &x.chain.mirrors, serverName: mirror.Server, pool: pool}
	if !mirror.WithoutBody {
		req.maxBodySize = out.Body.Length
		if req.maxBodySize == message.UnknownLength {
			req.maxBodySize = maxMirrorBodySize
		}
	}
	if err := req.tracker.acquire(x, req, maxInFlight); err != nil {
		req.tracker.log.Debug("ingress: request not copied", "mirror", req.serverName, "error", err)
		return
	}

	mirrorPath := table.EscapeArgument(x.expandTemplate(mirror.Path), "#")
	target := cmp.Or(mirrorPath, out.Path+out.Query)
	if !strings.HasPrefix(target, "/") {
		target = "/" + target // the path must not be read as part of the host
	}

	// Clone the strings. They point into the client request's buffer, which the mirrored request outlives.
	req.request = message.Request{
		Method: strings.Clone(out.Method),
		Host:   strings.Clone(cmp.Or(mirror.Host, out.Host)),
		Header: out.Header.Clone(),
	}
	req.request.SetTarget(strings.Clone(target))
	if !pool.Upstream.Protocol.UsesHTTP2() {
		req.request.Header.Del("TE")
	}
	req.request.Header.Add(loopTokenHeader, copyToken)

	// Send the mirrored request now if the whole body is available. io.EOF makes appendBody send it.
	switch {
	case x.expander.LimitExceeded():
		req.discard()
	case mirror.WithoutBody:
		req.send()
	case out.Body.Stream == nil:
		req.appendBody(out.Body.Bytes, io.EOF)
	case out.Body.IsBuffered():
		content, err := io.ReadAll(out.Body.Open())
		req.appendBody(content, cmp.Or(err, io.EOF))
	default: // the upload calls appendBody as the body arrives
		x.upload.mirrors = append(x.upload.mirrors, req)
	}
}

// mirrorRequest is a copy of a request for a mirror. It is sent as soon as the whole request body has been read.
type mirrorRequest struct {
	tracker         *mirrorTracker
	serverName      string
	pool            *upstream.Pool
	maxBodySize     int64 // the body size that memory was reserved for
	budgetClaim     connlimit.Claim
	request         message.Request
	body            []byte
	sentOrDiscarded bool
}

// appendBody takes the result of one read from the client's body. It sends the request on io.EOF, and discards it on
// any other error or if the body grows too large.
func (r *mirrorRequest) appendBody(p []byte, err error) {
	if r.sentOrDiscarded {
		return
	}

	readFailed := err != nil && err != io.EOF
	if readFailed || int64(len(r.body)+len(p)) > r.maxBodySize {
		r.discard()
		return
	}

	r.body = append(r.body, p...)
	if err == io.EOF {
		r.send()
	}
}

// discard releases the request, unless it was already sent or discarded.
func (r *mirrorRequest) discard() {
	if r.sentOrDiscarded {
		return
	}
	r.sentOrDiscarded = true
	r.body = nil
	r.tracker.release(r)
}

// send sends the request in the background, and ignores the response.
func (r *mirrorRequest) send() {
	r.sentOrDiscarded = true
	r.request.Body = message.BytesBody(r.body)

	tracker := r.tracker
	tracker.sendWG.Go(func() {
		defer tracker.release(r)
		if _, err := r.pool.Fetch(tracker.baseCtx, &r.request, 0); err != nil {
			tracker.log.Debug("ingress: request not copied", "mirror", r.serverName, "error", err)
		}
	})
}
