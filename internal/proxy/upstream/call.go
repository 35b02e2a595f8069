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
	defaultMaxTries = 3
	avoidInterval   = 5 * time.Second // how long others are preferred to a backend that could not be reached
)

// ErrNoBackend says that a pool is empty.
var ErrNoBackend = errors.New("no backend is ready")

// Call is one request on its way through a pool. It counts at its Endpoint until End.
type Call struct {
	Preference
	RetryPolicy
	Downstream Downstream
	Route      *model.ObjectRef // for Dialer.OnEject; may be nil
	Endpoint   *Endpoint        // that has the request, or had it last; nil if none had
	Retries    int              // attempts after the first
	Trace      *Trace           // nil: the attempts are not recorded

	privateEndpoint *Endpoint     // the copy of Endpoint that has the request; nil without a login
	timer           *attemptTimer // of the last attempt; nil if it has no limit
}

// RoundTrip sends a request to one of the pool's backends, and to another one where that cannot have done any harm:
// when no connection came about, so that nothing was sent, or when the request is repeatable.
func (c *Call) RoundTrip(ctx context.Context, p *Pool, req *message.Request, res *message.Response) error {
	if c.RetryPolicy != (RetryPolicy{}) {
		return c.roundTripWithPolicy(ctx, p, req, res)
	}
	return c.tryBackends(p, func(e *Endpoint) (again bool, err error) {
		err = c.sendAttempt(ctx, p, e, req, res)
		return err != nil && ctx.Err() == nil && (isDialError(err) || req.IsReplayable()), err
	})
}

// StreamOptions says how a whole connection of a client goes to a backend.
type StreamOptions struct {
	TLSTerminated bool          // the proxy has terminated TLS, so it begins its own if the pool wants TLS
	Postgres      bool          // see message.Conn
	IdleTimeout   time.Duration // in which neither side sends anything; 0 means no limit
}

// Connect returns a connection to one of the pool's backends.
func (c *Call) Connect(ctx context.Context, p *Pool, opts StreamOptions) (conn net.Conn, err error) {
	err = c.tryBackends(p, func(e *Endpoint) (again bool, err error) {
		conn, err = p.dialer.dialStream(ctx, destination{p.service, e.Addr}, p.Upstream, opts)
		return ctx.Err() == nil, err
	})
	return conn, err
}

// End counts the request no longer at its endpoint.
func (c *Call) End() {
	if c.timer != nil {
		c.timer.release()
		c.timer = nil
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

// tryBackends makes an attempt at one backend after the other, until there is no error, or until another attempt could do harm
// or is of no use, as when the client is gone.
func (c *Call) tryBackends(p *Pool, attempt func(*Endpoint) (again bool, err error)) error {
	if p == nil {
		return ErrNoBackend
	}
	c.loginEndpoint = p.dialer.logins.sharedEndpoint(c.Downstream, p)
	return c.tryRemaining(nil, p, attempt)
}

func (c *Call) maxAttempts() int {
	if c.Retry != nil {
		return 1 + c.Retry.Attempts
	}
	return cmp.Or(c.MaxTries, defaultMaxTries)
}

func (c *Call) tryRemaining(tried []*Endpoint, p *Pool, attempt func(*Endpoint) (again bool, err error)) error {
	if err := p.refreshExternal(); err != nil {
		return err
	}

	err := ErrNoBackend
	for len(tried) < c.maxAttempts() {
		e := c.chooseReachable(*p.endpoints.Load(), tried)
		if e == nil && c.Retry != nil { // all have had their turn
			e = c.chooseReachable(*p.endpoints.Load(), nil)
		}

		if last := p.finalPlan.Load(); e == nil && last != nil && (len(tried) == 0 || c.Retry != nil) {
			// The rule was edited after the request had found it, so the request gets connections of its own.
			own := newPool(p.dialer, p.Upstream)
			own.server = p.server
			own.service = p.service
			own.applyPlan(last)
			err = c.tryRemaining(tried, own, attempt)
			own.applyPlan(nil)
			return err
		}

		if e == nil {
			break
		}
		if !e.beginRequest() {
			continue // the endpoints are others by now
		}

		c.End()
		c.Endpoint = e
		if len(tried) > 0 {
			c.Retries++
		}

		var again bool
		if again, err = c.Trace.recordAttempt(e, attempt); err == nil {
			e.avoidUntil.Store(0)
			if e.health.Load() != healthOK { // cheaper than a write
				e.health.Store(healthOK)
			}
			return nil
		}

		if !again || errors.Is(err, connlimit.ErrBudgetExhausted) {
			break
		}

		tried = append(tried, e)
		if isDialError(err) {
			e.avoidUntil.Store(time.Now().Add(avoidInterval).UnixNano())
		}
	}
	return err
}

func isDialError(err error) bool {
	_, is := errors.AsType[message.DialError](err)
	return is
}
