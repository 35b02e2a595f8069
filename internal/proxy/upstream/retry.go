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

// RetryPolicy holds the timeouts and retry settings of a route. The timeouts apply until the end of the response body,
// but do not close a WebSocket.
type RetryPolicy struct {
	Deadline       time.Time          // for all attempts together; zero means no limit
	AttemptTimeout time.Duration      // for each attempt; 0 means no limit
	Retry          *model.RetryPolicy // overrides EndpointPreference.MaxAttempts; may be nil
}

var errRetryStatus = errors.New("the status of the response asks for another attempt")

// roundTripWithPolicy implements RoundTrip for a Call that has a RetryPolicy. A status listed in Retry.Codes triggers a
// retry for any method, provided that the request body is in memory. The last attempt's response is returned as is.
func (c *Call) roundTripWithPolicy(ctx context.Context, p *Pool, req *message.Request, res *message.Response) error {
	if c.Retry != nil && c.Retry.NginxSemantics {
		return c.roundTripAsNginx(ctx, p, req, res)
	}

	var attempts int
	return c.tryBackends(p, func(e *Endpoint) (retry bool, err error) {
		attempts++
		if attempts > 1 && c.Retry != nil {
			c.backOff(ctx)
		}
		if c.isPastDeadline() {
			return false, context.DeadlineExceeded
		}

		attemptCtx := c.startAttemptTimer(ctx)
		err = c.sendAttempt(attemptCtx, p, e, req, res)
		// A timed-out attempt is retried only if the route configures retries.
		if err != nil && c.attemptTimer.hasExpired() {
			return c.Retry != nil && isSafeToRetry(req, err), context.DeadlineExceeded
		}
		if err != nil {
			return ctx.Err() == nil && isSafeToRetry(req, err), err
		}

		// The timeouts must not close an upgraded connection, such as a WebSocket.
		if res.Tunnel != nil && c.attemptTimer != nil {
			c.attemptTimer.Stop()
			return false, nil
		}

		// The backend has responded. Retry if the route lists this status, and the request body can be sent again.
		canRetry := attempts < c.maxAttempts() && c.Retry != nil && req.Body.Stream == nil
		if canRetry && slices.Contains(c.Retry.Codes, res.Status) {
			discardResponse(res)
			return ctx.Err() == nil, errRetryStatus
		}
		return false, nil
	})
}

// roundTripAsNginx implements RoundTrip with the retry conditions of nginx's proxy-next-upstream. If the pool has fewer
// backends than there are attempts, a backend may get the request more than once.
func (c *Call) roundTripAsNginx(ctx context.Context, p *Pool, req *message.Request, res *message.Response) error {
	policy := c.Retry
	start := time.Now()
	idempotent := req.Method != http.MethodPost && req.Method != http.MethodPatch && req.Method != "LOCK"
	// As in nginx, a request that has reached a backend is sent again only if it is idempotent, unless the policy allows
	// any method. Its body must still be available.
	replayable := req.Body.IsBuffered() && (policy.AnyMethod || idempotent)

	var attempts int
	return c.tryBackends(p, func(e *Endpoint) (retry bool, err error) {
		attempts++
		err = c.sendAttempt(ctx, p, e, req, res)
		// Without attempts or time left, this result is final.
		if attempts == c.maxAttempts() || ctx.Err() != nil {
			return false, err
		}
		if policy.Timeout > 0 && time.Since(start) >= policy.Timeout {
			return false, err
		}

		if err != nil {
			timedOut := IsTimeout(err)
			policyAllows := (timedOut && !policy.NoRetryOnTimeout) || (!timedOut && !policy.NoRetryOnError)
			return policyAllows && (replayable || isDialError(err)), err
		}
		if replayable && slices.Contains(policy.Codes, res.Status) {
			discardResponse(res)
			return true, errRetryStatus
		}
		return false, nil
	})
}

// discardResponse closes the body of res and clears res for the next attempt.
func discardResponse(res *message.Response) {
	res.Body.Close()
	*res = message.Response{Header: res.Header.Reset()}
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
		_ = wake.Sleep(ctx, wait) // the next attempt notices a canceled context
	}
}

// startAttemptTimer returns the context for the next attempt. It expires after AttemptTimeout or at the overall
// Deadline, whichever comes first.
func (c *Call) startAttemptTimer(ctx context.Context) context.Context {
	deadline := c.Deadline
	attemptDeadline := time.Now().Add(c.AttemptTimeout)
	if c.AttemptTimeout > 0 && (deadline.IsZero() || attemptDeadline.Before(deadline)) {
		deadline = attemptDeadline
	}
	if deadline.IsZero() {
		return ctx
	}

	timer := &attemptTimer{deadline: deadline}
	timer.Context, timer.cancel = context.WithCancel(ctx)
	timer.Timer = time.AfterFunc(time.Until(deadline), timer.cancel)
	c.attemptTimer = timer
	return timer
}

// attemptTimer is the context of one attempt, which is canceled at its deadline. Unlike with context.WithDeadline, Stop
// can remove the deadline, which a WebSocket needs.
type attemptTimer struct {
	context.Context
	*time.Timer
	cancel   context.CancelFunc
	deadline time.Time
}

// Deadline implements context.Context.
func (t *attemptTimer) Deadline() (time.Time, bool) { return t.deadline, true }

// hasExpired reports whether the deadline has passed. It returns false for a nil timer.
func (t *attemptTimer) hasExpired() bool { return t != nil && !time.Now().Before(t.deadline) }

func (t *attemptTimer) release() {
	t.Stop()
	t.cancel()
}

// IsTimeout reports whether err is, or wraps, a timeout.
func IsTimeout(err error) bool {
	netErr, ok := errors.AsType[net.Error](err)
	return ok && netErr.Timeout()
}
