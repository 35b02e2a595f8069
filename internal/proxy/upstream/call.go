package upstream

import (
	"cmp"
	"context"
	"errors"
	"net"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/sys/connlimit"
)

const (
	defaultMaxAttempts    = 3
	avoidAfterDialFailure = 5 * time.Second // how long other backends are preferred
)

// ErrNoBackend is returned when a pool has no backend for a request.
var ErrNoBackend = errors.New("no backend is ready")

// Call tracks one request while it is sent to the backends of a pool, including retries. The request counts as in
// flight at its Endpoint until End is called.
type Call struct {
	EndpointPreference
	RetryPolicy
	Downstream Downstream
	Route      *model.ObjectRef // the Ingress or route, for failure reports; may be nil
	Endpoint   *Endpoint        // the endpoint of the latest attempt; nil before the first
	Retries    int              // attempts after the first
	Trace      *Trace           // records the attempts; may be nil

	privateEndpoint *Endpoint     // the client's private copy of Endpoint for NTLM; usually nil
	attemptTimer    *attemptTimer // limits the latest attempt; nil if it has no timeout
}

// RoundTrip sends a request to one of the pool's backends. By default it retries on another backend only if that is
// safe: when the dial failed, so that nothing was sent, or when the request can be replayed.
func (c *Call) RoundTrip(ctx context.Context, p *Pool, req *message.Request, res *message.Response) error {
	if c.RetryPolicy != (RetryPolicy{}) {
		return c.roundTripWithPolicy(ctx, p, req, res)
	}
	return c.tryBackends(p, func(e *Endpoint) (retry bool, err error) {
		err = c.sendAttempt(ctx, p, e, req, res)
		return err != nil && ctx.Err() == nil && isSafeToRetry(req, err), err
	})
}

// StreamOptions configures a backend connection that carries a client's raw TCP stream.
type StreamOptions struct {
	TLSTerminated bool          // the proxy terminated the client's TLS, so it re-encrypts if the pool uses TLS
	IsPostgres    bool          // the backend expects PostgreSQL's SSLRequest before TLS
	IdleTimeout   time.Duration // how long both sides may send nothing; 0 means no limit
}

// Connect returns a connection to one of the pool's backends.
func (c *Call) Connect(ctx context.Context, p *Pool, opts StreamOptions) (conn net.Conn, err error) {
	err = c.tryBackends(p, func(e *Endpoint) (retry bool, err error) {
		dest := destination{service: p.service, addr: e.Addr}
		conn, err = p.dialer.dialStream(ctx, dest, p.Upstream, opts)
		return ctx.Err() == nil, err
	})
	return conn, err
}

// End stops the attempt timer and releases the endpoint, so that the request no longer counts as in flight.
func (c *Call) End() {
	if c.attemptTimer != nil {
		c.attemptTimer.release()
		c.attemptTimer = nil
	}
	if c.privateEndpoint != nil {
		c.privateEndpoint.endRequest()
		c.privateEndpoint = nil
	}
	if c.Endpoint != nil {
		c.Endpoint.endRequest()
		c.Endpoint = nil
	}
}

// tryBackends calls attempt for one backend after another. It stops when an attempt succeeds, when the attempts are
// used up, or when attempt returns retry == false because a retry would be unsafe or useless.
func (c *Call) tryBackends(p *Pool, attempt func(*Endpoint) (retry bool, err error)) error {
	if p == nil {
		return ErrNoBackend
	}
	c.loginEndpoint = p.dialer.ntlmLogins.findLoginEndpoint(c.Downstream, p)
	return c.tryRemainingBackends(nil, p, attempt)
}

func (c *Call) maxAttempts() int {
	if c.Retry != nil {
		return 1 + c.Retry.Attempts
	}
	return cmp.Or(c.MaxAttempts, defaultMaxAttempts)
}

// tryRemainingBackends is the retry loop of tryBackends. tried lists the endpoints that have already failed. It returns
// the error of the last attempt, or ErrNoBackend if there was none.
func (c *Call) tryRemainingBackends(tried []*Endpoint, p *Pool, attempt func(*Endpoint) (retry bool, err error)) error {
	if err := p.refreshExternalName(); err != nil {
		return err
	}

	err := ErrNoBackend
	for len(tried) < c.maxAttempts() {
		e := c.chooseReachable(*p.endpoints.Load(), tried)
		if e == nil && c.Retry != nil { // every endpoint was tried, but a retry policy may use one again
			e = c.chooseReachable(*p.endpoints.Load(), nil)
		}

		// An edit of the route may have closed the pool after this request matched it. A closed pool has no endpoints, so
		// continue with a temporary pool that has its last backends.
		finalPlan := p.planBeforeClose.Load()
		if e == nil && finalPlan != nil && (len(tried) == 0 || c.Retry != nil) {
			tempPool := p.copyWithPlan(finalPlan)
			err = c.tryRemainingBackends(tried, tempPool, attempt)
			tempPool.applyPlan(nil) // nil closes the pool; a request in flight still finishes
			return err
		}
		if e == nil {
			break
		}
		if !e.beginRequest() {
			continue // the endpoint has just been retired, so choose from the new list
		}

		c.End() // release the endpoint of the previous attempt
		c.Endpoint = e
		if len(tried) > 0 {
			c.Retries++
		}

		var retry bool
		retry, err = c.Trace.recordAttempt(e, attempt)
		if err == nil {
			e.markHealthy()
			return nil
		}
		if !retry || errors.Is(err, connlimit.ErrBudgetExhausted) {
			break
		}

		// Retry elsewhere. After a failed dial, other requests also avoid this endpoint for a while.
		tried = append(tried, e)
		if isDialError(err) {
			e.avoidUntil.Store(time.Now().Add(avoidAfterDialFailure).UnixNano())
		}
	}
	return err
}

// isSafeToRetry reports whether req may be sent again after it failed with err.
func isSafeToRetry(req *message.Request, err error) bool {
	return isDialError(err) || req.IsReplayable()
}

// isDialError reports whether err occurred while connecting, so that the backend has not received the request.
func isDialError(err error) bool {
	_, ok := errors.AsType[message.DialError](err)
	return ok
}
