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

// A terminating pod accepts new clients for up to maxDrainTime. An Ingress pod then waits up to 240 s for requests, and
// closeGracePeriod for WebSockets. The chart's termination grace period of 300 s covers the sum.
const (
	maxDrainTime     = corefile.MaxLameduck
	closeGracePeriod = 12 * time.Second

	// proxyUpdateDelay is how long service proxies are given to notice that the pod has left its Services. It matches
	// CoreDNS's lameduck period under kubeadm. Clients of a slower proxy keep arriving, which extends the drain.
	proxyUpdateDelay = 5 * time.Second
	// quietPeriod is how long the pod must go without new clients to count as drained.
	quietPeriod = 2 * time.Second
	// loadBalancerDelay is the time that an external load balancer gets to notice that a node has lost its last endpoint.
	// AWS needs two failed health checks, 10 s apart.
	loadBalancerDelay = 25 * time.Second
)

// drain blocks until the pod no longer receives new clients, or for at most maxDrainTime.
func (w *workload) drain() {
	snapshot := w.snapshotBuilder.Current()
	state := findEndpointState(snapshot, w.PodAddrs)
	if !state.isEndpoint && w.clientCount() == 0 { // the pod never received traffic
		return
	}

	w.Log.Info("draining: the pod serves until no new clients come")
	start := time.Now()
	d := drainer{startedAt: start, lastListedAt: start, lastNewClientAt: start, minDuration: w.pod.Lameduck()}

	// Every 100 ms, refresh the pod's endpoint state and adjust its readiness, until it has drained.
	for !d.update(time.Now(), state, w.clientCount()) {
		if s := w.snapshotBuilder.Current(); s != snapshot {
			snapshot = s
			state = findEndpointState(s, w.PodAddrs)
		}
		w.pod.SetUnready(state.shouldFailReadiness())
		if wake.Sleep(w.Context(), 100*time.Millisecond) != nil {
			return
		}
	}
	w.Log.Info("drained; finishing open requests", "after", time.Since(start).Round(time.Millisecond))
}

// endpointState summarizes how the pod appears in EndpointSlices.
type endpointState struct {
	isEndpoint bool // the pod is an endpoint of some Service, in any condition
	ready      bool // proxies choose the pod for new connections
	withdrawn  bool // the pod no longer counts as serving, because it has failed its readiness probe
	// isLastInService is true if one of the pod's Services has no other ready endpoint. Proxies then keep sending traffic
	// to the pod, even though it is terminating.
	isLastInService bool
	// servesUDP is true if the pod is still serving a UDP port. Clients with a fixed source port stay on a terminating
	// endpoint for as long as it is serving.
	servesUDP bool
	// isLastOnNode is true if the pod is its node's last endpoint for a LoadBalancer Service with traffic policy Local.
	// The external load balancer keeps sending clients to the node until it notices the failing health check.
	isLastOnNode bool
}

// shouldFailReadiness reports whether the draining pod should fail its readiness probe. That moves UDP flows to other
// pods, and removes the pod from its Services even if it was stopped without being deleted, as long as the kubelet
// still probes it. A withdrawn pod goes on failing it, or else the next probe would bring the pod back.
//
// The last endpoint must keep passing the probe, because a node drops load balancer connections once no endpoint is
// serving.
func (e endpointState) shouldFailReadiness() bool {
	return (e.servesUDP || e.ready || e.withdrawn) && !e.isLastInService && !e.isLastOnNode
}

// isListed reports whether the EndpointSlices still send the pod traffic that will move to other pods. UDP flows move
// only when the pod has failed its probes, which is seconds after it has stopped being ready.
func (e endpointState) isListed() bool {
	return e.ready || (e.servesUDP && e.shouldFailReadiness())
}

// findEndpointState searches the endpoints of all Services for the pod. Checking only the pod's own Service is not
// enough, because add-ons such as NodeLocal DNSCache create more.
func findEndpointState(s *model.Snapshot, podAddrs []netip.Addr) (state endpointState) {
	for svc := range s.Services() {
		for b := range svc.AllBackends() {
			if !slices.Contains(podAddrs, b.Addr.Addr()) {
				continue
			}

			state.isEndpoint = true
			if !svc.Proxied {
				continue
			}

			// Check whether another pod is ready for this port, in the whole cluster and on this pod's node.
			otherReady, otherReadyOnNode := false, false
			for other := range svc.Backends(b.PortName, b.Protocol) {
				if other.Ready && !slices.Contains(podAddrs, other.Addr.Addr()) {
					otherReady = true
					otherReadyOnNode = otherReadyOnNode || other.NodeName == b.NodeName
				}
			}

			// Combine the results over all Services. Ignore readiness under publishNotReadyAddresses, where it never becomes
			// false.
			state.ready = state.ready || (b.Ready && !svc.PublishNotReady)
			state.withdrawn = state.withdrawn || !b.Serving
			state.isLastInService = state.isLastInService || !otherReady
			hasUDPFlows := b.Protocol == model.UDP && !isHTTP3Port(s, b.Addr.Port())
			state.servesUDP = state.servesUDP || (hasUDPFlows && b.Serving)
			isLocalLoadBalancer := svc.Type == model.TypeLoadBalancer && svc.ExternalTrafficPolicy == model.Local
			state.isLastOnNode = state.isLastOnNode || (!otherReadyOnNode && isLocalLoadBalancer)
		}
	}
	return state
}

// isHTTP3Port reports whether a UDP port of the pod serves HTTP/3. Unlike other UDP flows, these must not be moved to
// another pod until the proxy has finished their requests and told the clients to reconnect.
func isHTTP3Port(s *model.Snapshot, port uint16) bool {
	return port == statuswriter.ProxyServiceTargetPorts.HTTPS ||
		(model.IsGatewayTargetPort(int(port)) && !model.HasUDPStream(s.TakenOverConfigs, port))
}

// drainer decides when a pod has drained.
type drainer struct {
	startedAt       time.Time
	minDuration     time.Duration // measured from startedAt
	lastListedAt    time.Time     // when the pod was last listed, or became or stopped being the last endpoint
	lastNewClientAt time.Time     // when the last new client arrived
	clientCount     uint64
	previous        endpointState // from the last update
	hasServed       bool          // the pod has been serving at some time during the drain
}

// update records the current endpoint state and client count, and reports whether the pod has drained.
func (d *drainer) update(now time.Time, e endpointState, clientCount uint64) (drained bool) {
	// Proxies use a terminating pod only while it is the last one, so they also need time to notice when that changes.
	isLastChanged := e.isLastInService != d.previous.isLastInService || e.isLastOnNode != d.previous.isLastOnNode
	if e.isListed() || isLastChanged {
		d.lastListedAt = now
	}
	d.previous = e
	d.hasServed = d.hasServed || !e.withdrawn

	if clientCount != d.clientCount {
		d.clientCount = clientCount
		d.lastNewClientAt = now
	}

	// A pod that has been unready all along gets no clients from the load balancer, so it need not wait for it.
	minDuration := d.minDuration
	if e.isLastOnNode && d.hasServed {
		minDuration = max(minDuration, loadBalancerDelay)
	}

	elapsed := now.Sub(d.startedAt)
	if elapsed >= maxDrainTime {
		return true
	}

	proxiesUpdated := now.Sub(d.lastListedAt) >= proxyUpdateDelay
	quiet := now.Sub(d.lastNewClientAt) >= quietPeriod
	return elapsed >= minDuration && proxiesUpdated && quiet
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
