package workload

import (
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"minato/internal/dns/corefile"
	"minato/internal/model"
	"minato/internal/statuswriter"
	"minato/internal/sys/wake"
)

// A pod has a grace period of 45 s. It takes new clients for up to maxDrainTime, and then finishes their requests.
const (
	maxDrainTime       = corefile.MaxLameduck
	requestGracePeriod = 12 * time.Second

	// proxyUpdateDelay is how long the nodes' proxies get to learn that the pod is no longer ready; the default lameduck of
	// kubeadm. If one of them needs longer, its clients keep the pod alive.
	proxyUpdateDelay = 5 * time.Second
	// quietPeriod is how long no client must have come.
	quietPeriod = 2 * time.Second
	// loadBalancerDelay is how long an external load balancer gets to notice that a node has lost its last endpoint. That of
	// AWS needs two checks with 10 s between them.
	loadBalancerDelay = 25 * time.Second
)

// drain returns when nobody sends new clients to the pod any more, or after maxDrainTime.
func (w *workload) drain() {
	snapshot := w.builder.Current()
	state := findEndpointState(snapshot, w.PodAddrs)
	if !state.listed && w.arrivalCount() == 0 { // it has never been in use
		return
	}

	w.Log.Info("draining: the pod serves until no new clients come")
	start := time.Now()
	d := drainer{startedAt: start, lastReadyAt: start, lastArrivalAt: start, minDuration: w.pod.Lameduck()}
	for !d.update(time.Now(), state, w.arrivalCount()) {
		if s := w.builder.Current(); s != snapshot {
			snapshot = s
			state = findEndpointState(s, w.PodAddrs)
		}
		w.pod.SetUnready(state.shouldFailReadiness())
		if wake.Sleep(w.Context(), 100*time.Millisecond) != nil {
			return
		}
	}
	w.Log.Info("drained; closing connections", "after", time.Since(start).Round(time.Millisecond))
}

// endpointState is what the EndpointSlices say about the pod.
type endpointState struct {
	listed bool // some Service has it, in any condition
	ready  bool // proxies choose it for new connections
	// lastInService says that it still serves, and that some Service has no ready endpoint instead. Proxies then keep using it.
	lastInService bool
	// servesUDP says that it still serves UDP. A flow from a fixed source port stays with an endpoint as long as that serves,
	// even if it is terminating.
	servesUDP bool
	// lastOnNode says that it is the last endpoint on its node behind a load balancer with policy Local. The node's health
	// check fails now, but the load balancer sends clients there until it has noticed.
	lastOnNode bool
}

// shouldFailReadiness reports whether the readiness probe should fail. That ends UDP flows, and takes out a pod that ends
// without being deleted. But a node drops the connections of a load balancer when its last endpoint stops serving.
func (e endpointState) shouldFailReadiness() bool {
	return (e.servesUDP || e.ready) && !e.lastInService && !e.lastOnNode
}

// findEndpointState looks for the pod in all Services, because anybody can add one, as NodeLocal DNSCache does.
func findEndpointState(s *model.Snapshot, podAddrs []netip.Addr) (state endpointState) {
	for svc := range s.Services() {
		for b := range svc.AllBackends() {
			if !slices.Contains(podAddrs, b.Addr.Addr()) {
				continue
			}

			state.listed = true
			if !svc.Proxied || (!b.Ready && !b.Serving) {
				continue
			}

			otherReady, otherReadyOnNode := false, false
			for other := range svc.Backends(b.PortName, b.Protocol) {
				if other.Ready && !slices.Contains(podAddrs, other.Addr.Addr()) {
					otherReady = true
					otherReadyOnNode = otherReadyOnNode || other.NodeName == b.NodeName
				}
			}

			state.ready = state.ready || (b.Ready && !svc.PublishNotReady)
			state.lastInService = state.lastInService || !otherReady
			state.servesUDP = state.servesUDP || (b.Protocol == model.UDP && !isHTTP3Port(s, b.Addr.Port()))
			state.lastOnNode = state.lastOnNode || (!otherReadyOnNode && svc.Type == model.TypeLoadBalancer && svc.ExternalTrafficPolicy == model.Local)
		}
	}
	return state
}

// isHTTP3Port reports whether a UDP port of the pod is one for HTTP/3. Those flows must last until the proxy has finished
// their requests, and has told the clients to leave.
func isHTTP3Port(s *model.Snapshot, port uint16) bool {
	return port == statuswriter.ProxyServiceTargetPorts.HTTPS ||
		(model.IsGatewayTargetPort(int(port)) && !model.HasUDPStream(s.TakenOverConfigs, port))
}

// drainer decides when a pod has drained.
type drainer struct {
	startedAt     time.Time
	minDuration   time.Duration // from began
	lastReadyAt   time.Time     // when the pod was last a ready endpoint
	lastArrivalAt time.Time     // when a client last came
	arrivals      uint64
}

// update takes an observation, and reports whether the pod has drained.
func (d *drainer) update(now time.Time, e endpointState, arrivals uint64) (drained bool) {
	if e.ready {
		d.lastReadyAt = now
	}
	if arrivals != d.arrivals {
		d.arrivals = arrivals
		d.lastArrivalAt = now
	}
	minDuration := d.minDuration
	if e.lastOnNode {
		minDuration = max(minDuration, loadBalancerDelay)
	}
	return now.Sub(d.startedAt) >= maxDrainTime ||
		(now.Sub(d.startedAt) >= minDuration && now.Sub(d.lastReadyAt) >= proxyUpdateDelay && now.Sub(d.lastArrivalAt) >= quietPeriod)
}

// countingListener counts the connections that it accepts.
type countingListener struct {
	net.Listener
	accepted *atomic.Uint64
}

func (l countingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		l.accepted.Add(1)
	}
	return c, err
}
