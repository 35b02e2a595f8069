package dashboard

import (
	"net/netip"
	"strings"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// The kinds of clients that are no workloads.
const (
	kindOutside = "outside"
	kindNodes   = "nodes"
	kindProxy   = "Ingress proxy"
	kindUnknown = "other pods" // which are gone, or which the account may not read
)

// client is one end of a connection.
type client struct {
	workload model.ObjectRef
	origin   string // as explain.Query.From
}

// clientIndex finds the workload behind an address or a pod. It belongs to one list of connections.
type clientIndex struct {
	snapshot         *model.Snapshot
	pods             map[netip.Addr]client
	workloads        map[string]model.ObjectRef // by "namespace/name" of the pod
	originByWorkload map[model.ObjectRef]string // the origin of one pod
	// The kernel remembers connections for longer than their pods live. So used has the pods that connections have named,
	// and the next directory gets them as earlier.
	used, previous map[netip.Addr]client
}

func newClientIndex(s *model.Snapshot, pods []model.Pod, previous map[netip.Addr]client) *clientIndex {
	d := &clientIndex{
		snapshot:         s,
		pods:             map[netip.Addr]client{},
		workloads:        map[string]model.ObjectRef{},
		originByWorkload: map[model.ObjectRef]string{},
		used:             map[netip.Addr]client{},
		previous:         previous,
	}

	for i := range pods {
		p := &pods[i]
		name := p.Namespace + "/" + p.Name
		c := client{p.Workload(), "pod/" + name}
		d.workloads[name] = c.workload
		if p.HostNetwork || !p.Addr.IsValid() {
			continue
		}
		if other := d.originByWorkload[c.workload]; !p.IsTerminated() && (other == "" || c.origin < other) {
			d.originByWorkload[c.workload] = c.origin
		}

		for _, a := range []netip.Addr{p.Addr, p.SecondaryAddr} {
			if _, taken := d.pods[a]; a.IsValid() && !(taken && p.IsTerminated()) {
				d.pods[a] = c
			}
		}
	}
	return d
}

// addProxies adds the addresses from which the proxies of `minato up` connect while there are NetworkPolicies.
func (d *clientIndex) addProxies() {
	for n := range d.snapshot.Nodes() {
		for _, cidr := range n.PodCIDRs {
			a := netpol.ProxySourceAddr(cidr)
			d.pods[a] = client{model.ObjectRef{Kind: kindProxy}, a.String()}
		}
	}
}

// clientAt returns the client at an address. pod is its "namespace/name" if the flow has that.
func (d *clientIndex) clientAt(a netip.Addr, pod string) client {
	c, known := d.pods[a]
	if !known {
		c, known = d.previous[a]
	}
	if known {
		d.used[a] = c
		return c
	}
	if n := d.snapshot.NodeByAddr(a); n != nil {
		return client{model.ObjectRef{Kind: kindNodes}, "node/" + n.Name}
	}
	if pod == "" && !d.snapshot.IsNodeOrPod(a) {
		return client{model.ObjectRef{Kind: kindOutside}, a.String()}
	}

	namespace, _, _ := strings.Cut(pod, "/")
	return client{model.ObjectRef{Kind: kindUnknown, ObjectName: model.ObjectName{Namespace: namespace}}, a.String()}
}

// liveOrigin returns the origin of a client, or another pod of its workload if that pod is gone. It is empty if no pod is
// left.
func (d *clientIndex) liveOrigin(c client) string {
	if pod, ok := strings.CutPrefix(c.origin, "pod/"); ok && d.workloads[pod] != c.workload {
		return d.originByWorkload[c.workload]
	}
	return c.origin
}
