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

var errRetryStatus = errors.New("the status of the response asks for another attempt")

// roundTripWithPolicy is RoundTrip with Limits. A status that Retry names repeats a request of any method, if its body is
// in memory. The response to the last attempt stays as it is.
func (c *Call) roundTripWithPolicy(ctx context.Context, p *Pool, req *message.Request, res *message.Response) error {
	if c.Retry != nil && c.Retry.NginxSemantics {
		return c.roundTripAsNginx(ctx, p, req, res)
	}

	attempts := 0
	return c.tryBackends(p, func(e *Endpoint) (again bool, err error) {
		attempts++
		if attempts > 1 && c.Retry != nil {
			c.backOff(ctx)
		}
		if c.isPastDeadline() {
			return false, context.DeadlineExceeded
		}

		err = c.sendAttempt(c.startAttemptTimer(ctx), p, e, req, res)
		switch {
		case err != nil && c.timer.hasExpired():
			return c.Retry != nil && (isDialError(err) || req.IsReplayable()), context.DeadlineExceeded
		case err != nil:
			return ctx.Err() == nil && (isDialError(err) || req.IsReplayable()), err
		case res.Tunnel != nil && c.timer != nil:
			c.timer.Stop()
		case attempts < c.maxAttempts() && c.Retry != nil && req.Body.Stream == nil && slices.Contains(c.Retry.Codes, res.Status):
			res.Body.Close()
			*res = message.Response{Header: res.Header.Reset()}
			return ctx.Err() == nil, errRetryStatus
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
	return c.tryBackends(p, func(e *Endpoint) (again bool, err error) {
		attempts++
		err = c.sendAttempt(ctx, p, e, req, res)
		switch {
		case attempts == c.maxAttempts() || ctx.Err() != nil || (r.Timeout > 0 && time.Since(began) >= r.Timeout):
			return false, err
		case err != nil:
			timeout := IsTimeout(err)
			return ((timeout && !r.NoTimeouts) || (!timeout && !r.NoErrors)) && (repeatable || isDialError(err)), err
		case repeatable && slices.Contains(r.Codes, res.Status):
			res.Body.Close()
			*res = message.Response{Header: res.Header.Reset()}
			return true, errRetryStatus
		}
		return false, nil
	})
}

func (r *RetryPolicy) isPastDeadline() bool {
	return !r.Deadline.IsZero() && !time.Now().Before(r.Deadline)
}

// backOff waits between two attempts, but not beyond the deadline.
func (r *RetryPolicy) backOff(ctx context.Context) {
	wait := r.Retry.Backoff
	if !r.Deadline.IsZero() {
		wait = min(wait, time.Until(r.Deadline))
	}
	if wait > 0 {
		_ = wake.Sleep(ctx, wait) // the next attempt sees an ended context itself
	}
}

// startAttemptTimer returns the context for the next attempt.
func (c *Call) startAttemptTimer(ctx context.Context) context.Context {
	at := c.Deadline
	if own := time.Now().Add(c.AttemptTimeout); c.AttemptTimeout > 0 && (at.IsZero() || own.Before(at)) {
		at = own
	}
	if at.IsZero() {
		return ctx
	}
	t := &attemptTimer{deadline: at}
	t.Context, t.cancel = context.WithCancel(ctx)
	t.Timer = time.AfterFunc(time.Until(at), t.cancel)
	c.timer = t
	return t
}

// attemptTimer is a context with a deadline that Stop lifts.
type attemptTimer struct {
	context.Context
	*time.Timer
	cancel   context.CancelFunc
	deadline time.Time
}

// Deadline is for context.Context.
func (t *attemptTimer) Deadline() (time.Time, bool) { return t.deadline, true }

// hasExpired may be called on nil.
func (t *attemptTimer) hasExpired() bool { return t != nil && !time.Now().Before(t.deadline) }

func (t *attemptTimer) release() {
	t.Stop()
	t.cancel()
}

// IsTimeout reports whether an attempt has failed because a time limit has passed.
func IsTimeout(err error) bool {
	netErr, ok := errors.AsType[net.Error](err)
	return ok && netErr.Timeout()
}
