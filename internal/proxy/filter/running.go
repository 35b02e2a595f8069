package filter

import (
	"net"
	"sync/atomic"

	"minato/internal/proxy/tunnel"
)

// RunningRequests counts the HTTP requests in progress, in groups by the time at which they began. A nil
// RunningRequests counts nothing.
type RunningRequests struct{ group atomic.Pointer[atomic.Int64] }

// NewRunningRequests returns a counter without requests.
func NewRunningRequests() *RunningRequests {
	r := new(RunningRequests)
	r.CloseGroup()
	return r
}

// CloseGroup returns the count of the running requests that began since the last call. It falls as they end.
func (r *RunningRequests) CloseGroup() *atomic.Int64 { return r.group.Swap(new(atomic.Int64)) }

// beginCounting adds the request to the current group of running requests.
func (x *exchange) beginCounting() {
	if running := x.chain.Running; running != nil {
		x.runningGroup = running.group.Load()
		x.runningGroup.Add(1)
	}
}

// endCounting undoes beginCounting. Further calls do nothing.
func (x *exchange) endCounting() {
	if x.runningGroup != nil {
		x.runningGroup.Add(-1)
		x.runningGroup = nil
	}
}

// trackTunnel turns the request into a tunnel of its route, and returns the connection to use instead of backend.
func (x *exchange) trackTunnel(kind tunnel.Kind, backend net.Conn, abort func()) net.Conn {
	x.endCounting()

	// x is reused after the tunnel has ended, when a recheck may still be running.
	chain, ctx, source := x.chain, x.ctx, x.rule.Source
	request, refuse := x.in, refusePassthrough
	if kind == tunnel.Upgraded {
		x.recordAdmission()
		request, refuse = x.admission.request, x.admission.refuse
	}
	isAllowed := func() bool { return chain.recheck(ctx, request, refuse) }
	x.tunnel = chain.Tunnels.Add(source, kind, backend, abort, isAllowed)

	// The routes may have changed while the backend was being asked.
	switch plan := chain.Routes().Plan; {
	case x.routeIsDeleted(plan):
		chain.Tunnels.CloseRoute(source)
	case !plan.SameTables(x.routes.Plan):
		chain.Tunnels.Recheck()
	}
	return x.tunnel
}
