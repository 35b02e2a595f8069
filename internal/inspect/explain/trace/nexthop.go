package trace

import (
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// maxHops is the number of nodes after which a connection counts as a loop.
const maxHops = 4

// onward follows a connection after node n has translated it to endpoint a. The kernel translates a connection only
// once, so the other Services of n no longer apply. kept says that the endpoint sees the client's own address.
func (t *trace) onward(n *model.Node, b *model.Backend, kept bool) (v explain.Verdict, why string) {
	a := b.Addr
	to := b.Addr.Addr()

	// Many pod networks ignore the ranges of the Node objects.
	local := n.IsLocal(to) || (t.APIOnly && b.NodeName == n.Name && b.Pod != "")
	if kept && !local && (!t.APIOnly || b.NodeName == n.Name) && !t.from.startsOn(n) {
		return explain.Dropped, fmt.Sprintf("it is not on %s, and its replies do not come back through there, because "+
			"externalTrafficPolicy Local keeps the client's address", n.Name)
	}
	if t.InPodRange(to) {
		return explain.Delivered, ""
	}

	switch m := t.Snapshot.NodeByAddr(to); {
	case m == n:
		listens, known := t.nodeListens(n, a)
		if s, _, ok := t.FrontendAt(a, t.to.Protocol); ok && !listens {
			return explain.Refused, fmt.Sprintf("it is an address of Service %s on %s, which translates a connection only once",
				s.Name, n.Name)
		}
		if known && !listens {
			return explain.Refused, fmt.Sprintf("no program on %s listens at port %d", n.Name, a.Port())
		}
		return explain.Delivered, ""
	case m != nil:
		return t.enter(n, m, a)
	}

	switch owner := t.ServiceByAddr(to); {
	case owner != nil && slices.Contains(owner.LoadBalancerAddrs, to):
		// Nodes do not forward to such an address. Only a connection that starts on the node itself can reach the node that
		// announces it.
		if of := t.AnnouncePlan().Lookup(to); of != nil && t.from.Kind == explain.FromNode && t.from.Node == n.Name {
			if m := t.Snapshot.NodeByName(of.Node); m != nil && m != n {
				return t.enter(n, m, a)
			}
			for _, e := range t.LoadBalancers().BGPRouting(of).UsableEntries() {
				if of.Node == "" && e.Node != n.Name { // through the router
					return t.enter(n, t.Snapshot.NodeByName(e.Node), a)
				}
			}
		}

		return explain.Dropped, fmt.Sprintf("it is the load balancer address of Service %s, and an endpoint must be the "+
			"address of "+
			"a pod or a machine", owner.Name)
	case owner != nil:
		v, _ := t.unrouted(to)
		return v, fmt.Sprintf("it is an address of Service %s, and an endpoint must be the address of a pod or a machine",
			owner.Name)
	case t.InServiceRange(to):
		v, _ := t.unrouted(to)
		return v, "it is in the range of ClusterIPs, and an endpoint must be the address of a pod or a machine"
	case len(n.Addrs) > 0 && !n.Addr(to.Is6()).IsValid():
		return explain.Refused, fmt.Sprintf("%s has no address of %s to go there", n.Name, explain.FamilyName(to))
	}
	return explain.Delivered, ""
}

// hop is a connection from one node to another.
type hop struct {
	from, into string
	to         netip.AddrPort
	number     int // number of earlier hops
}

// outcome is the result of a hop.
type outcome struct {
	verdict explain.Verdict
	why     string
}

// enter follows a connection to another node, which applies its own Services. Each hop is followed only once: if the
// endpoints of a Service are its own NodePorts, the number of paths multiplies with every hop.
func (t *trace) enter(from, into *model.Node, a netip.AddrPort) (v explain.Verdict, why string) {
	if t.hops >= maxHops {
		return explain.Dropped, "the connection runs in a circle, because endpoints of Services lead back to the Services"
	}

	h := hop{from.Name, into.Name, a, t.hops}
	if o, ok := t.followed[h]; ok {
		return o.verdict, o.why
	}
	defer func() { t.followed[h] = outcome{v, why} }()

	origin := explain.Origin{Kind: explain.FromNode, Name: from.Name, Node: from.Name, Addr: from.Addr(a.Addr().Is6())}
	r, err := t.next(client{Origin: origin, world: t.Cluster, enters: into, indirect: true}, a, t.to.Protocol)
	if err != nil {
		return explain.Dropped, err.Error()
	}

	if r.Service == "" {
		if _, known := t.nodeListens(into, a); !known || r.Verdict == explain.Delivered {
			return explain.Delivered, ""
		}
		return r.Verdict, r.Reason
	}

	if r.Verdict == explain.Delivered {
		return explain.Delivered, fmt.Sprintf("goes on through Service %s, %s", r.Service, r.ArrivalText())
	}
	return r.Verdict, fmt.Sprintf("it is an address of Service %s: %s", r.Service, r.Reason)
}
