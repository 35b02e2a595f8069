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

// A pod has a grace period of 45 s. It takes new clients for up to longestDrain, and then finishes their requests.
const (
	longestDrain = corefile.MaxLameduck
	lastRequests = 12 * time.Second

	// proxyTime is how long the nodes' proxies get to learn that the pod is no longer ready; the default lameduck of
	// kubeadm. If one of them needs longer, its clients keep the pod alive.
	proxyTime = 5 * time.Second
	// quietTime is how long no client must have come.
	quietTime = 2 * time.Second
	// balancerTime is how long an external load balancer gets to notice that a node has lost its last endpoint. That of
	// AWS needs two checks with 10 s between them.
	balancerTime = 25 * time.Second
)

// drain returns when nobody sends new clients to the pod any more, or after longestDrain.
func (w *workload) drain() {
	of := w.builder.Current()
	e := findEndpoints(of, w.PodAddrs)
	if !e.listed && w.arrivals() == 0 { // it has never been in use
		return
	}

	w.Log.Info("draining: the pod serves until no new clients come")
	began := time.Now()
	d := drainer{began: began, ready: began, busy: began, least: w.pod.Lameduck()}
	for !d.update(time.Now(), e, w.arrivals()) {
		if s := w.builder.Current(); s != of {
			of = s
			e = findEndpoints(s, w.PodAddrs)
		}
		w.pod.SetUnready(e.turnUnready())
		if wake.Sleep(w.Context(), 100*time.Millisecond) != nil {
			return
		}
	}
	w.Log.Info("drained; closing connections", "after", time.Since(began).Round(time.Millisecond))
}

// endpoints is what the EndpointSlices say about the pod.
type endpoints struct {
	listed bool // some Service has it, in any condition
	ready  bool // proxies choose it for new connections
	// last says that it still serves, and that some Service has no ready endpoint instead. Proxies then keep using it.
	last bool
	// udp says that it still serves UDP. A flow from a fixed source port stays with an endpoint as long as that serves,
	// even if it is terminating.
	udp bool
	// local says that it is the last endpoint on its node behind a load balancer with policy Local. The node's health
	// check fails now, but the load balancer sends clients there until it has noticed.
	local bool
}

// turnUnready reports whether the readiness probe should fail. That ends UDP flows, and takes out a pod that ends
// without being deleted. But a node drops the connections of a load balancer when its last endpoint stops serving.
func (e endpoints) turnUnready() bool { return (e.udp || e.ready) && !e.last && !e.local }

// findEndpoints looks for the pod in all Services, because anybody can add one, as NodeLocal DNSCache does.
func findEndpoints(s *model.Snapshot, pod []netip.Addr) (e endpoints) {
	for svc := range s.Services() {
		for b := range svc.AllBackends() {
			if !slices.Contains(pod, b.Addr.Addr()) {
				continue
			}

			e.listed = true
			if !svc.Proxied || (!b.Ready && !b.Serving) {
				continue
			}

			anywhere, onNode := false, false
			for other := range svc.Backends(b.PortName, b.Protocol) {
				if other.Ready && !slices.Contains(pod, other.Addr.Addr()) {
					anywhere = true
					onNode = onNode || other.NodeName == b.NodeName
				}
			}

			e.ready = e.ready || (b.Ready && !svc.PublishNotReady)
			e.last = e.last || !anywhere
			e.udp = e.udp || (b.Protocol == model.UDP && !forHTTP3(s, b.Addr.Port()))
			e.local = e.local || (!onNode && svc.Type == model.TypeLoadBalancer && svc.ExternalTrafficPolicy == model.Local)
		}
	}
	return e
}

// forHTTP3 reports whether a UDP port of the pod is one for HTTP/3. Those flows must last until the proxy has finished
// their requests, and has told the clients to leave.
func forHTTP3(s *model.Snapshot, port uint16) bool {
	return port == statuswriter.ProxyServiceTargetPorts.HTTPS ||
		(model.IsGatewayTargetPort(int(port)) && !model.HasUDPStream(s.TakenOverConfigs, port))
}

// drainer decides when a pod has drained.
type drainer struct {
	began    time.Time
	least    time.Duration // from began
	ready    time.Time     // when the pod was last a ready endpoint
	busy     time.Time     // when a client last came
	arrivals uint64
}

// update takes an observation, and reports whether the pod has drained.
func (d *drainer) update(now time.Time, e endpoints, arrivals uint64) (drained bool) {
	if e.ready {
		d.ready = now
	}
	if arrivals != d.arrivals {
		d.arrivals = arrivals
		d.busy = now
	}
	least := d.least
	if e.local {
		least = max(least, balancerTime)
	}
	return now.Sub(d.began) >= longestDrain ||
		(now.Sub(d.began) >= least && now.Sub(d.ready) >= proxyTime && now.Sub(d.busy) >= quietTime)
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
