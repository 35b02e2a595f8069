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
func (c *Chain) PassThrough(ctx context.Context, client net.Conn, about *message.Conn, rule *table.Rule,
	terminated bool) {
	if !about.LimitSlot.BeginRequest() {
		return
	}

	x := c.begin(ctx, &message.Request{Host: about.ServerName, Protocol: "TLS", Conn: about}, nil)
	defer x.end()

	identifyClient(x)
	x.rule, x.policy = rule, rule.Policy
	if rule.FailsClosed() || claimRoom(x) {
		x.drop(http.StatusServiceUnavailable)
		return
	}
	if a := x.policy.Access; a != nil && checkAddress(x, a) != nil {
		x.drop(http.StatusForbidden)
		return
	}

	pool := rule.FirstPool()
	how := upstream.StreamOptions{TLSTerminated: terminated, Postgres: about.Postgres}
	if x.gateway != nil {
		b := rule.ChooseBackend(rand.Int())
		if b == nil || b.ErrorStatus != 0 {
			x.drop(http.StatusInternalServerError)
			return
		}
		pool = b.Pool
		how.IdleTimeout = b.Pool.Upstream.ReadTimeout
	}

	backend, err := x.call.Connect(ctx, x.routes.Pools.Get(pool), how)
	if err != nil {
		x.drop(http.StatusBadGateway)
		if errors.Is(err, upstream.ErrNoBackend) {
			x.drop(http.StatusServiceUnavailable)
		} else {
			x.reportFailure(x.routes.Pools.Get(pool).DisplayName(), err)
		}
		x.debug("ingress: TLS passthrough failed", err)
		return
	}
	defer backend.Close()

	x.answer(http.StatusOK)
	wire.CopyBidirectional(ctx, client, backend, c.BodyReadTimeout)
}
