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

	source, tunnels := x.rule.Source, x.chain.Tunnels
	x.tunnel = tunnels.Add(source, kind, backend, abort)
	// The route may have been deleted while the backend was being asked.
	if x.routes.Plan.HasIngressOrRoute(source) && !x.chain.Routes().Plan.HasIngressOrRoute(source) {
		tunnels.CloseRoute(source)
	}
	return x.tunnel
}
