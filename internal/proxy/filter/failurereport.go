package filter

import (
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"time"

	tokens "golang.org/x/time/rate"

	"minato/internal/model"
	"minato/internal/proxy/upstream"
)

// reportFailure tells the operator why a server has given no response. The client learns only the status.
func (x *exchange) reportFailure(server string, err error) {
	cause, detail := upstream.DescribeFailure(err)
	f := model.BackendFailure{Route: x.rule.Source, At: time.Now()}
	if x.ctx.Err() != nil || !x.chain.failureThrottle.shouldReport(failureKey{f.Route, x.pool, server, cause}, f.At) {
		return
	}
	f.Text = fmt.Sprintf("a request to %s failed, because %s%s", server, cause, detail)
	if x.call.Endpoint != nil {
		f.Backend = x.call.Endpoint.Addr
	}
	x.chain.Log.Warn("ingress: a request has failed", "route", f.Route.String(), "server", server, "cause", cause,
		"error", fmt.Sprintf("%.500s", err))
	x.chain.OnBackendFailure(f)
}

// ReportEjection is for upstream.Dialer.Ejected.
func (c *Chain) ReportEjection(route *model.ObjectRef, p *upstream.Pool, backend netip.AddrPort, err error) {
	f := model.BackendFailure{Backend: backend, At: time.Now()}
	if !c.failureThrottle.shouldReport(failureKey{pool: p, server: backend.String()}, f.At) {
		return
	}
	c.Log.Warn("ingress: a backend is unreachable, and is avoided until it accepts connections", "backend", backend,
		"error", err)
	if route != nil {
		cause, detail := upstream.DescribeFailure(err)
		f.Route, f.Text = *route, fmt.Sprintf("a backend of %s is avoided, because %s%s", p.DisplayName(), cause, detail)
		c.OnBackendFailure(f)
	}
}

// failureKey is equal for the failures that are reported only once in a reportInterval.
type failureKey struct {
	source        model.ObjectRef
	pool          *upstream.Pool // a new one has other settings, which may fail in another way
	server, cause string
}

const reportInterval = time.Minute

// failureThrottle limits the reports, because any client can cause them.
type failureThrottle struct {
	mu         sync.Mutex
	reportedAt map[failureKey]time.Time
	limiter    *tokens.Limiter // of all reports, and so of the size of reported
}

func newFailureThrottle() *failureThrottle {
	return &failureThrottle{reportedAt: map[failureKey]time.Time{}, limiter: tokens.NewLimiter(1, 20)}
}

func (all *failureThrottle) shouldReport(f failureKey, now time.Time) bool {
	old := func(_ failureKey, at time.Time) bool { return now.Sub(at) >= reportInterval }
	all.mu.Lock()
	defer all.mu.Unlock()
	if !old(f, all.reportedAt[f]) || !all.limiter.AllowN(now, 1) {
		return false
	}
	maps.DeleteFunc(all.reportedAt, old)
	all.reportedAt[f] = now
	return true
}
