package upstream

import (
	"context"
	"net/http"
	"net/netip"
	"sync/atomic"
	"time"

	"minato/internal/proxy/message"
)

// Trace records the attempts of a Call. It must also be passed as the Call's context, so that the dialer can report new
// connections to it. A Trace must not be reused, because a dial may outlive its request.
type Trace struct {
	context.Context
	Response   *message.Response // the response that the Call fills in
	KeepHeader bool

	Attempts []Attempt
	Header   message.Header // a copy of the last response's header, if KeepHeader is set

	// attemptStorage backs Attempts in the usual case of one attempt, which saves an allocation.
	attemptStorage [1]Attempt
	connectedAt    atomic.Pointer[time.Time]
}

// Attempt records one request to one backend. Its durations are measured from StartTime, and are NotReached for steps
// that did not happen.
type Attempt struct {
	Addr       netip.AddrPort
	Status     int   // the response status; 502 or 504 without a response, 0 if the client went away
	BodyLength int64 // the size of the response body; may be message.UnknownLength
	StartTime  time.Time

	ConnectDuration time.Duration // 0 on a reused connection
	HeaderDuration  time.Duration
	TotalDuration   time.Duration // set when the attempt fails, or when the next one starts
}

// NotReached is the duration recorded for a step that did not happen.
const NotReached time.Duration = -1

type traceKey struct{}

// Value implements context.Context.
func (t *Trace) Value(key any) any {
	if key == (traceKey{}) {
		return t
	}
	return t.Context.Value(key)
}

// recordConnectTime records that a dial has succeeded.
func recordConnectTime(ctx context.Context) {
	if t, traced := ctx.Value(traceKey{}).(*Trace); traced {
		now := time.Now()
		t.connectedAt.Store(&now)
	}
}

// recordAttempt calls send and records its timing and result. On a nil Trace it only calls send.
func (t *Trace) recordAttempt(e *Endpoint, send func(*Endpoint) (bool, error)) (retry bool, err error) {
	if t == nil {
		return send(e)
	}

	attempt := Attempt{Addr: e.Addr, StartTime: time.Now(), HeaderDuration: NotReached, TotalDuration: NotReached}
	if n := len(t.Attempts); n == 0 {
		t.Attempts = t.attemptStorage[:0]
	} else if last := &t.Attempts[n-1]; last.TotalDuration == NotReached {
		// The previous attempt succeeded, so this one fetches an error page to replace its response.
		last.TotalDuration = attempt.StartTime.Sub(last.StartTime)
		last.BodyLength = 0
	}

	retry, err = send(e)
	// connectedAt is set only if this attempt opened a new connection. Clear it for the next attempt.
	connectedAt := t.connectedAt.Swap(nil)
	if connectedAt != nil {
		attempt.ConnectDuration = max(0, connectedAt.Sub(attempt.StartTime))
	} else if isDialError(err) {
		attempt.ConnectDuration = NotReached
	}

	t.Header = nil
	if err != nil {
		attempt.Status = t.statusForError(err)
		attempt.TotalDuration = time.Since(attempt.StartTime)
	} else {
		attempt.Status = t.Response.Status
		attempt.BodyLength = t.Response.Body.Length
		attempt.HeaderDuration = time.Since(attempt.StartTime)
		if t.KeepHeader {
			t.Header = t.Response.Header.Clone()
		}
	}

	t.Attempts = append(t.Attempts, attempt)
	return retry, err
}

// statusForError returns the Attempt.Status for an attempt that failed with err.
func (t *Trace) statusForError(err error) int {
	switch {
	case t.Err() != nil:
		return 0
	case IsTimeout(err):
		return http.StatusGatewayTimeout
	}
	return http.StatusBadGateway
}
