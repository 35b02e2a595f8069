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

// followEndpoint returns the verdict for a connection after node has DNATed it to backend b. The kernel does DNAT only
// once, so if b is the address of another Service, that Service's rules do not apply on this node. sourcePreserved is
// true if the connection is not masqueraded.
func (t *trace) followEndpoint(
	node *model.Node, b *model.Backend, sourcePreserved bool,
) (v explain.Verdict, why string) {
	endpoint := b.Addr
	to := b.Addr.Addr()

	// Many CNI plugins ignore the podCIDRs of the Node objects, so with API access alone, trust the endpoint's nodeName.
	local := node.IsLocal(to) || (t.APIOnly && b.NodeName == node.Name && b.Pod != "")
	// Without SNAT, a backend on another node replies straight to the client, so this node cannot undo the DNAT.
	if sourcePreserved && !local && (!t.APIOnly || b.NodeName == node.Name) && !t.from.startsOn(node) {
		return explain.Dropped, fmt.Sprintf("it is not on %s, and its replies do not come back through there, because "+
			"externalTrafficPolicy Local keeps the client's address", node.Name)
	}
	if t.InPodRange(to) {
		return explain.Delivered, ""
	}

	// The endpoint is not a pod's address. It may be that of this node or another one.
	endpointNode := t.Snapshot.NodeByAddr(to)
	switch {
	case endpointNode == node:
		listens, known := t.nodeListens(node, endpoint)
		if s, _, ok := t.FrontendAt(endpoint, t.to.Protocol); ok && !listens {
			return explain.Refused, fmt.Sprintf("it is an address of Service %s on %s, which translates a connection only once",
				s.Name, node.Name)
		}
		if known && !listens {
			return explain.Refused, fmt.Sprintf("no program on %s listens at port %d", node.Name, endpoint.Port())
		}
		return explain.Delivered, ""
	case endpointNode != nil:
		return t.followNodeHop(node, endpointNode, endpoint)
	}

	// The endpoint is not a node either. Treat it as an external machine, unless one of these cases applies.
	owner := t.ServiceByAddr(to)
	switch {
	case owner != nil && slices.Contains(owner.LoadBalancerAddrs, to):
		// The endpoint is a load balancer IP. A node does not forward other clients' packets there, but its own connections
		// reach the node that announces that IP.
		announcement := t.AnnouncePlan().Lookup(to)
		if announcement != nil && t.from.Kind == explain.FromNode && t.from.Node == node.Name {
			if endpointNode := t.Snapshot.NodeByName(announcement.Node); endpointNode != nil && endpointNode != node {
				return t.followNodeHop(node, endpointNode, endpoint)
			}
			for _, e := range t.LoadBalancers().BGPRouting(announcement).UsableEntries() {
				if announcement.Node == "" && e.Node != node.Name { // the address is advertised only by BGP
					return t.followNodeHop(node, t.Snapshot.NodeByName(e.Node), endpoint)
				}
			}
		}

		return explain.Dropped, fmt.Sprintf("it is the load balancer address of Service %s, and an endpoint must be the "+
			"address of "+
			"a pod or a machine", owner.Name)
	case owner != nil:
		v, _ := t.verdictForVirtualAddress(to)
		return v, fmt.Sprintf("it is an address of Service %s, and an endpoint must be the address of a pod or a machine",
			owner.Name)
	case t.InServiceRange(to):
		v, _ := t.verdictForVirtualAddress(to)
		return v, "it is in the range of ClusterIPs, and an endpoint must be the address of a pod or a machine"
	case len(node.Addrs) > 0 && !node.Addr(to.Is6()).IsValid():
		return explain.Refused, fmt.Sprintf("%s has no address of %s to go there", node.Name, explain.FamilyName(to))
	}
	return explain.Delivered, ""
}

// nodeHop is a connection from one node to another.
type nodeHop struct {
	fromNode, toNode string
	destination      netip.AddrPort
	depth            int // number of earlier hops
}

type hopResult struct {
	verdict explain.Verdict
	reason  string
}

// followNodeHop follows a connection to another node, where that node's Service rules apply. Results are cached,
// because a Service whose endpoints are its own NodePorts would otherwise cause exponentially many traces.
func (t *trace) followNodeHop(from, into *model.Node, addr netip.AddrPort) (v explain.Verdict, why string) {
	if t.hopCount >= maxHops {
		return explain.Dropped, "the connection runs in a circle, because endpoints of Services lead back to the Services"
	}

	hop := nodeHop{fromNode: from.Name, toNode: into.Name, destination: addr, depth: t.hopCount}
	if cached, ok := t.hopResults[hop]; ok {
		return cached.verdict, cached.reason
	}
	defer func() { t.hopResults[hop] = hopResult{verdict: v, reason: why} }()

	origin := explain.Origin{Kind: explain.FromNode, Name: from.Name, Node: from.Name, Addr: from.Addr(addr.Addr().Is6())}
	r, err := t.traceNextConnection(client{
		Origin:          origin,
		cluster:         t.Cluster,
		entryNode:       into,
		skipKernelState: true,
	}, addr, t.to.Protocol)
	if err != nil {
		return explain.Dropped, err.Error()
	}

	// No Service has the address, so a process on the node must answer. Assume that one does if the sockets are unknown.
	if r.Service == "" {
		if _, known := t.nodeListens(into, addr); !known || r.Verdict == explain.Delivered {
			return explain.Delivered, ""
		}
		return r.Verdict, r.Reason
	}

	if r.Verdict == explain.Delivered {
		return explain.Delivered, fmt.Sprintf("goes on through Service %s, %s", r.Service, r.ArrivalText())
	}
	return r.Verdict, fmt.Sprintf("it is an address of Service %s: %s", r.Service, r.Reason)
}
