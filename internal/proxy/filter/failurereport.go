package filter

import (
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"minato/internal/model"
	"minato/internal/proxy/upstream"
)

// reportFailure logs why a request to server failed, and passes the failure to OnBackendFailure. The reason is meant
// for the operator; the client sees only the status.
func (x *exchange) reportFailure(server string, err error) {
	described := upstream.DescribeFailure(err)
	failure := model.BackendFailure{Route: x.rule.Source, At: time.Now()}
	key := failureKey{source: failure.Route, pool: x.pool, server: server, cause: described.Reason}
	if x.ctx.Err() != nil || !x.chain.failureThrottle.shouldReport(key, failure.At) {
		return
	}

	failure.Text = fmt.Sprintf("a request to %s failed, because %s%s", server, described.Reason, described.Detail)
	if x.call.Endpoint != nil {
		failure.Backend = x.call.Endpoint.Addr
	}

	x.chain.Log.Warn("ingress: a request has failed", "route", failure.Route.String(), "server", server,
		"cause", described.Reason, "error", fmt.Sprintf("%.500s", err))
	x.chain.OnBackendFailure(failure)
}

// ReportEjection logs that a backend was ejected, and passes the failure to OnBackendFailure if route is not nil. It is
// the callback for upstream.Dialer.OnEject.
func (c *Chain) ReportEjection(route *model.ObjectRef, p *upstream.Pool, backend netip.AddrPort, err error) {
	failure := model.BackendFailure{Backend: backend, At: time.Now()}
	key := failureKey{pool: p, server: backend.String()}
	if !c.failureThrottle.shouldReport(key, failure.At) {
		return
	}

	c.Log.Warn("ingress: a backend is unreachable, and is avoided until it accepts connections", "backend", backend,
		"error", err)
	if route == nil {
		return
	}

	described := upstream.DescribeFailure(err)
	failure.Route = *route
	failure.Text = fmt.Sprintf("a backend of %s is avoided, because %s%s", p.DisplayName(),
		described.Reason, described.Detail)
	c.OnBackendFailure(failure)
}

// failureKey identifies a kind of failure. Each kind is reported at most once per failureReportInterval.
type failureKey struct {
	source        model.ObjectRef
	pool          *upstream.Pool // so that a failure is reported again after the settings have changed
	server, cause string
}

const failureReportInterval = time.Minute

// failureThrottle rate-limits failure reports, because any client can trigger them.
type failureThrottle struct {
	mu         sync.Mutex
	reportedAt map[failureKey]time.Time
	limiter    *rate.Limiter // limits all reports together, which also bounds the size of reportedAt
}

func newFailureThrottle() *failureThrottle {
	return &failureThrottle{reportedAt: map[failureKey]time.Time{}, limiter: rate.NewLimiter(1, 20)}
}

// shouldReport returns true if a failure may be reported now, and then records it as reported.
func (t *failureThrottle) shouldReport(key failureKey, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	isExpired := func(_ failureKey, reportedAt time.Time) bool { return now.Sub(reportedAt) >= failureReportInterval }
	if !isExpired(key, t.reportedAt[key]) || !t.limiter.AllowN(now, 1) {
		return false
	}

	maps.DeleteFunc(t.reportedAt, isExpired)
	t.reportedAt[key] = now
	return true
}
