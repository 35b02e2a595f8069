package upstream

import (
	"context"
	"net/http"
	"net/netip"
	"sync/atomic"
	"time"

	"minato/internal/proxy/message"
)

// Trace records the attempts of a Call. It must also be the context of the Call, so that it learns of new connections.
// A dial may outlive its request, so a Trace is never used again.
type Trace struct {
	context.Context
	Response   *message.Response // that the Call fills
	KeepHeader bool

	Attempts []Attempt
	Header   message.Header // of the last response, with KeepHeader

	firstAttempt [1]Attempt
	connectedAt  atomic.Pointer[time.Time]
}

// Attempt is a request to one backend. Its durations count from Start, and are Never for steps that it did not reach.
type Attempt struct {
	Addr      netip.AddrPort
	Status    int   // of the response, or 502 or 504 if there is none; 0: the client went away
	Length    int64 // of the body of the response; may be message.UnknownLength
	StartTime time.Time

	ConnectDuration time.Duration // 0 on a connection that was kept
	HeaderDuration  time.Duration
	TotalDuration   time.Duration // by an error, or by the next attempt
}

// NotReached is the duration until a step that has not happened.
const NotReached time.Duration = -1

type traceKey struct{}

// Value is for context.Context.
func (t *Trace) Value(key any) any {
	if key == (traceKey{}) {
		return t
	}
	return t.Context.Value(key)
}

// traceConnection records that a dial has succeeded.
func traceConnection(ctx context.Context) {
	if t, traced := ctx.Value(traceKey{}).(*Trace); traced {
		now := time.Now()
		t.connectedAt.Store(&now)
	}
}

// recordAttempt makes an attempt. The Trace may be nil.
func (t *Trace) recordAttempt(e *Endpoint, attempt func(*Endpoint) (bool, error)) (again bool, err error) {
	if t == nil {
		return attempt(e)
	}

	a := Attempt{Addr: e.Addr, StartTime: time.Now(), HeaderDuration: NotReached, TotalDuration: NotReached}
	if n := len(t.Attempts); n == 0 {
		t.Attempts = t.firstAttempt[:0]
	} else if last := &t.Attempts[n-1]; last.TotalDuration == NotReached { // an error page replaces its response
		last.TotalDuration = a.StartTime.Sub(last.StartTime)
		last.Length = 0
	}

	again, err = attempt(e)
	if at := t.connectedAt.Swap(nil); at != nil {
		a.ConnectDuration = max(0, at.Sub(a.StartTime))
	} else if isDialError(err) {
		a.ConnectDuration = NotReached
	}

	t.Header = nil
	if err != nil {
		a.Status = t.statusForError(err)
		a.TotalDuration = time.Since(a.StartTime)
	} else {
		a.Status = t.Response.Status
		a.Length = t.Response.Body.Length
		a.HeaderDuration = time.Since(a.StartTime)
		if t.KeepHeader {
			t.Header = t.Response.Header.Clone()
		}
	}

	t.Attempts = append(t.Attempts, a)
	return again, err
}

func (t *Trace) statusForError(err error) int {
	switch {
	case t.Err() != nil:
		return 0
	case IsTimeout(err):
		return http.StatusGatewayTimeout
	}
	return http.StatusBadGateway
}
