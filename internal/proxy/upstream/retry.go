package upstream

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/sys/wake"
)

// RetryPolicy are the timeouts and retries that a route asks for. The timeouts last until the response has ended, but
// do not end a WebSocket.
type RetryPolicy struct {
	Deadline       time.Time          // of all attempts; zero: none
	AttemptTimeout time.Duration      // 0: none
	Retry          *model.RetryPolicy // takes the place of Choice.MaxTries; may be nil
}

var errStatus = errors.New("the status of the response asks for another attempt")

// roundTripWithin is RoundTrip with Limits. A status that Retry names repeats a request of any method, if its body is
// in memory. The response to the last attempt stays as it is.
func (c *Call) roundTripWithin(ctx context.Context, p *Pool, req *message.Request, res *message.Response) error {
	if c.Retry != nil && c.Retry.NginxSemantics {
		return c.roundTripAsNginx(ctx, p, req, res)
	}

	attempts := 0
	return c.try(p, func(e *Endpoint) (again bool, err error) {
		attempts++
		if attempts > 1 && c.Retry != nil {
			c.backOff(ctx)
		}
		if c.overdue() {
			return false, context.DeadlineExceeded
		}

		err = c.send(c.limit(ctx), p, e, req, res)
		switch {
		case err != nil && c.timer.expired():
			return c.Retry != nil && (unreached(err) || req.IsReplayable()), context.DeadlineExceeded
		case err != nil:
			return ctx.Err() == nil && (unreached(err) || req.IsReplayable()), err
		case res.Tunnel != nil && c.timer != nil:
			c.timer.Stop()
		case attempts < c.tries() && c.Retry != nil && req.Body.Stream == nil && slices.Contains(c.Retry.Codes, res.Status):
			res.Body.Close()
			*res = message.Response{Header: res.Header.Reset()}
			return ctx.Err() == nil, errStatus
		}
		return false, nil
	})
}

// roundTripAsNginx is RoundTrip with the conditions of proxy-next-upstream. If the pool is smaller than the number of
// attempts, a backend gets the request again.
func (c *Call) roundTripAsNginx(ctx context.Context, p *Pool, req *message.Request, res *message.Response) error {
	r := c.Retry
	began := time.Now()
	attempts := 0
	repeatable := req.Body.IsBuffered() &&
		(r.AnyMethod || (req.Method != http.MethodPost && req.Method != http.MethodPatch && req.Method != "LOCK"))
	return c.try(p, func(e *Endpoint) (again bool, err error) {
		attempts++
		err = c.send(ctx, p, e, req, res)
		switch {
		case attempts == c.tries() || ctx.Err() != nil || (r.Timeout > 0 && time.Since(began) >= r.Timeout):
			return false, err
		case err != nil:
			timeout := IsTimeout(err)
			return ((timeout && !r.NoTimeouts) || (!timeout && !r.NoErrors)) && (repeatable || unreached(err)), err
		case repeatable && slices.Contains(r.Codes, res.Status):
			res.Body.Close()
			*res = message.Response{Header: res.Header.Reset()}
			return true, errStatus
		}
		return false, nil
	})
}

func (l *RetryPolicy) overdue() bool { return !l.Deadline.IsZero() && !time.Now().Before(l.Deadline) }

// backOff waits between two attempts, but not beyond the deadline.
func (l *RetryPolicy) backOff(ctx context.Context) {
	wait := l.Retry.Backoff
	if !l.Deadline.IsZero() {
		wait = min(wait, time.Until(l.Deadline))
	}
	if wait > 0 {
		_ = wake.Sleep(ctx, wait) // the next attempt sees an ended context itself
	}
}

// limit returns the context for the next attempt.
func (c *Call) limit(ctx context.Context) context.Context {
	at := c.Deadline
	if own := time.Now().Add(c.AttemptTimeout); c.AttemptTimeout > 0 && (at.IsZero() || own.Before(at)) {
		at = own
	}
	if at.IsZero() {
		return ctx
	}
	t := &attemptTimer{at: at}
	t.Context, t.cancel = context.WithCancel(ctx)
	t.Timer = time.AfterFunc(time.Until(at), t.cancel)
	c.timer = t
	return t
}

// attemptTimer is a context with a deadline that Stop lifts.
type attemptTimer struct {
	context.Context
	*time.Timer
	cancel context.CancelFunc
	at     time.Time
}

// Deadline is for context.Context.
func (t *attemptTimer) Deadline() (time.Time, bool) { return t.at, true }

// expired may be called on nil.
func (t *attemptTimer) expired() bool { return t != nil && !time.Now().Before(t.at) }

func (t *attemptTimer) end() {
	t.Stop()
	t.cancel()
}

// IsTimeout reports whether an attempt has failed because a time limit has passed.
func IsTimeout(err error) bool {
	failure, ok := errors.AsType[net.Error](err)
	return ok && failure.Timeout()
}
