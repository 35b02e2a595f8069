package filter

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/http"

	"minato/internal/proxy/message"
	"minato/internal/proxy/upstream"
	"minato/internal/proxy/wire"
	"minato/internal/route/table"
)

// PassThrough connects a client to a backend, and returns when both sides have ended. The backend terminates TLS unless
// the proxy has. Only the client's address can be checked. It counts as one request, with the statuses of nginx for
// streams.
func (c *Chain) PassThrough(ctx context.Context, client net.Conn, conn *message.Conn, rule *table.Rule,
	terminated bool) {
	if !conn.LimitSlot.BeginRequest() {
		return
	}

	x := c.beginExchange(ctx, &message.Request{Host: conn.ServerName, Protocol: "TLS", Conn: conn}, nil)
	defer x.finish()

	identifyClient(x)
	x.rule, x.policy = rule, rule.Policy
	if rule.FailsClosed() || acquireBudget(x) {
		x.dropConnection(http.StatusServiceUnavailable)
		return
	}
	if a := x.policy.Access; a != nil && checkClientAddress(x, a) != nil {
		x.dropConnection(http.StatusForbidden)
		return
	}

	pool := rule.FirstPool()
	opts := upstream.StreamOptions{TLSTerminated: terminated, Postgres: conn.Postgres}
	if x.gateway != nil {
		b := rule.ChooseBackend(rand.Int())
		if b == nil || b.ErrorStatus != 0 {
			x.dropConnection(http.StatusInternalServerError)
			return
		}
		pool = b.Pool
		opts.IdleTimeout = b.Pool.Upstream.ReadTimeout
	}

	backend, err := x.call.Connect(ctx, x.routes.Pools.Get(pool), opts)
	if err != nil {
		x.dropConnection(http.StatusBadGateway)
		if errors.Is(err, upstream.ErrNoBackend) {
			x.dropConnection(http.StatusServiceUnavailable)
		} else {
			x.reportFailure(x.routes.Pools.Get(pool).DisplayName(), err)
		}
		x.logDebug("ingress: TLS passthrough failed", err)
		return
	}
	defer backend.Close()

	x.respondWith(http.StatusOK)
	wire.CopyBidirectional(ctx, client, backend, c.BodyReadTimeout)
}
