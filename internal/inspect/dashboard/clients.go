package dashboard

import (
	"cmp"
	"net/netip"
	"strings"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// The kinds of clients that are not workloads.
const (
	kindOutside = "outside"
	kindNodes   = "nodes"
	kindProxy   = "Ingress proxy"
	kindUnknown = "other pods" // pods that are gone, or that the account may not read
)

// client is the workload at one end of a connection.
type client struct {
	workload    model.ObjectRef
	explainFrom string // the --from argument of explain, such as "pod/shop/web-1"
}

// clientIndex maps addresses and pods to their workloads. It is built anew for each listing of connections.
type clientIndex struct {
	snapshot         *model.Snapshot
	clientsByAddr    map[netip.Addr]client
	workloads        map[string]model.ObjectRef // by "namespace/name" of the pod
	sourceByWorkload map[model.ObjectRef]string // one running pod per workload, as in client.explainFrom
	// Conntrack entries outlive their pods. To still name a deleted pod, each index records the pods that were looked up
	// in it, and the next index receives them as previousPods.
	lookedUpPods, previousPods map[netip.Addr]client
}

func newClientIndex(s *model.Snapshot, pods []model.Pod, previous map[netip.Addr]client) *clientIndex {
	index := &clientIndex{
		snapshot:         s,
		clientsByAddr:    map[netip.Addr]client{},
		workloads:        map[string]model.ObjectRef{},
		sourceByWorkload: map[model.ObjectRef]string{},
		lookedUpPods:     map[netip.Addr]client{},
		previousPods:     previous,
	}

	for i := range pods {
		p := &pods[i]
		name := p.Namespace + "/" + p.Name
		c := client{p.Workload(), "pod/" + name}
		index.workloads[name] = c.workload
		if p.HostNetwork || !p.Addr.IsValid() {
			continue
		}

		// Represent each workload by its running pod with the smallest name, so that the choice is stable.
		current := index.sourceByWorkload[c.workload]
		if !p.IsTerminated() && (current == "" || c.explainFrom < current) {
			index.sourceByWorkload[c.workload] = c.explainFrom
		}

		// The address of a terminated pod may have been reused, so a running pod takes precedence.
		for _, a := range []netip.Addr{p.Addr, p.SecondaryAddr} {
			_, taken := index.clientsByAddr[a]
			if a.IsValid() && (!taken || !p.IsTerminated()) {
				index.clientsByAddr[a] = c
			}
		}
	}
	return index
}

// addProxySourceAddrs adds the source addresses of the Ingress proxies of `minato up`. While NetworkPolicies exist,
// each proxy connects to pods from the network address of its node's pod CIDR.
func (d *clientIndex) addProxySourceAddrs() {
	for n := range d.snapshot.Nodes() {
		for _, cidr := range n.PodCIDRs {
			a := netpol.ProxySourceAddr(cidr)
			d.clientsByAddr[a] = client{model.ObjectRef{Kind: kindProxy}, a.String()}
		}
	}
}

// clientAt returns the client that has an address. pod is the client's "namespace/name" if the flow reports one.
func (d *clientIndex) clientAt(a netip.Addr, pod string) client {
	c, known := d.clientsByAddr[a]
	if !known {
		c, known = d.previousPods[a]
	}
	if known {
		d.lookedUpPods[a] = c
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

// runningPod returns c.explainFrom if that names a pod which still exists, and otherwise "".
func (d *clientIndex) runningPod(c client) string {
	if pod, ok := strings.CutPrefix(c.explainFrom, "pod/"); ok && d.workloads[pod] == c.workload {
		return c.explainFrom
	}
	return ""
}

// runningSource returns c.explainFrom. If that names a deleted pod, it returns another pod of the same workload, or ""
// if the workload has no pods left.
func (d *clientIndex) runningSource(c client) string {
	if strings.HasPrefix(c.explainFrom, "pod/") {
		return cmp.Or(d.runningPod(c), d.sourceByWorkload[c.workload])
	}
	return c.explainFrom
}
