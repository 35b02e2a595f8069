package filter

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/http"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/tunnel"
	"minato/internal/proxy/upstream"
	"minato/internal/proxy/wire"
	"minato/internal/route/table"
)

// PassThrough proxies a client's TLS connection to a backend as a raw stream, and returns when both sides have closed.
// If terminated is true, the proxy has terminated TLS; otherwise the backend does. Access control can check only the
// client's address. The connection is recorded as one request, with the status codes of nginx's stream module.
func (c *Chain) PassThrough(ctx context.Context, client net.Conn, conn *message.Conn, rule *table.Rule,
	terminated bool) {
	if !conn.LimitSlot.BeginRequest() {
		return
	}

	x := c.beginExchange(ctx, &message.Request{Host: conn.ServerName, Protocol: "TLS", Conn: conn}, nil)
	defer x.finish()

	identifyClient(x)

	// rule is as old as the ClientHello, and a client can delay the rest of its handshake.
	current := findPassthroughRule(x)
	rule = cmp.Or(current, rule)
	x.rule = rule
	x.policy = rule.Policy
	if current == nil {
		x.dropConnection(model.CauseDenied, http.StatusForbidden)
		return
	}
	if rule.FailsClosed() {
		x.dropConnection(model.CauseInvalidRoute, http.StatusServiceUnavailable)
		return
	}
	if acquireBudget(x) {
		x.dropConnection(x.causeOfOverload(), http.StatusServiceUnavailable)
		return
	}
	if access := x.policy.Access; access != nil && checkClientAddress(x, access) != nil {
		x.dropConnection(model.CauseDenied, http.StatusForbidden)
		return
	}

	// An Ingress has a single backend for passthrough. A Gateway route chooses among its backends by weight.
	poolName := rule.FirstPool()
	opts := upstream.StreamOptions{TLSTerminated: terminated, IsPostgres: conn.NeedsPostgresSSLRequest}
	if x.gateway != nil {
		backend := rule.ChooseBackend(rand.Int())
		if backend == nil || backend.ErrorStatus != 0 {
			x.dropConnection(model.CauseInvalidRoute, http.StatusInternalServerError)
			return
		}
		poolName = backend.Pool
		opts.IdleTimeout = backend.Pool.Upstream.ReadTimeout
	}

	pool := x.routes.Pools.Get(poolName)
	x.backendID = pool.BackendID()
	backendConn, err := x.call.Connect(ctx, pool, opts)
	if err != nil {
		if errors.Is(err, upstream.ErrNoBackend) {
			x.dropConnection(model.CauseNoEndpoint, http.StatusServiceUnavailable)
		} else {
			cause := cmp.Or(x.causeOutsideServer(err), upstream.DescribeFailure(err).Cause)
			x.dropConnection(cause, http.StatusBadGateway)
			x.reportFailure(pool.DisplayName(), err)
		}
		x.logDebug("ingress: TLS passthrough failed", err)
		return
	}
	defer backendConn.Close()

	x.respondWith(http.StatusOK) // only for the log and the metrics; nothing is sent
	x.responseSource = fromBackend

	ctx, abort := context.WithCancel(ctx)
	defer abort()
	wire.CopyBidirectional(ctx, client, x.trackTunnel(tunnel.Opaque, backendConn, abort), c.BodyReadTimeout)
}
