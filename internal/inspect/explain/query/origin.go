package query

import (
	"net/netip"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// parseOrigin parses q.From, which may name a pod, a workload, a node, an address, the LAN or the API server.
func (ps parser) parseOrigin(q explain.Query) (explain.Origin, error) {
	kind, rest := splitKind(q.From)
	switch {
	case q.From == explain.FromAPIServer && ps.DefaultNode() != nil:
		return ps.APIServerOrigins()[0], nil
	case q.From == "", q.From == explain.FromAPIServer:
		return ps.anyPodOrigin(q.Namespace)
	case q.From == explain.FromLAN:
		o := explain.Origin{Kind: explain.FromLAN, Name: explain.FromLAN}
		if len(ps.LANAddrs) > 0 {
			o.Addr = ps.LANAddrs[0]
		}
		return o, nil
	case kind == "Pod":
		return ps.namedPodOrigin(parseObjectName(rest, q.Namespace))
	case isWorkload(kind):
		p, err := ps.findPod(kind, parseObjectName(rest, q.Namespace))
		return explain.PodOrigin(p), err
	case kind == "Node":
		n := ps.Snapshot.NodeByName(rest)
		if n == nil {
			return explain.Origin{}, ps.notFoundError("Node", model.ObjectName{Name: rest},
				"there is no node %q%s", rest, ps.notFoundSuffix("`kubectl get nodes` shows all nodes"))
		}
		return explain.NodeOrigin(n), nil
	}

	a, err := netip.ParseAddr(q.From)
	if err != nil {
		return explain.Origin{}, explain.InvalidQueryf("cannot read --from %q: write pod/NAMESPACE/NAME, node/NAME, lan, "+
			"apiserver, or an address", q.From)
	}
	return ps.originForAddr(a.Unmap()), nil
}

// anyPodOrigin returns an origin that represents an arbitrary pod of a namespace, on the default node.
func (ps parser) anyPodOrigin(namespace string) (explain.Origin, error) {
	if n := ps.DefaultNode(); n != nil {
		return explain.Origin{Kind: explain.FromPod, Node: n.Name, IsAnyPod: true, Namespace: namespace}, nil
	}
	return explain.Origin{}, explain.InvalidQueryf(
		"there is no node yet, so no pod can be the source; wait until `kubectl get nodes` shows one")
}

// namedPodOrigin returns the origin for the pod n. If pods cannot be read, it looks for the pod among the endpoints.
func (ps parser) namedPodOrigin(n model.ObjectName) (explain.Origin, error) {
	origin := explain.Origin{Kind: explain.FromPod, Name: n.String(), Namespace: n.Namespace}
	if ps.Pods != nil {
		p, err := ps.findPod("Pod", n)
		return explain.PodOrigin(p), err
	}
	if b := ps.FindBackend(func(b *model.Backend) bool { return b.Pod == origin.Name }); b != nil {
		origin.Addr = b.Addr.Addr()
		origin.Node = b.NodeName
		return origin, nil
	}
	return origin, explain.InvalidQueryf(
		"pod %s belongs to no Service, so its node is not known; use --from ADDRESS or node/NAME", n)
}

// originForAddr returns the origin with the given address: a node, a pod, or else a machine on the LAN.
func (ps parser) originForAddr(addr netip.Addr) explain.Origin {
	if n := ps.Snapshot.NodeByAddr(addr); n != nil {
		return explain.Origin{Kind: explain.FromNode, Name: n.Name, Node: n.Name, Addr: addr}
	}

	if ps.APIOnly { // many CNI plugins ignore the nodes' podCIDRs
		if p, ok := ps.Pods.PodByIP(addr); ok {
			return explain.PodOrigin(p)
		}
	}

	// An address that is local to a node, but is not the node's own, belongs to one of its pods.
	origin := explain.Origin{Kind: explain.FromLAN, Addr: addr}
	for n := range ps.Snapshot.Nodes() {
		if n.IsLocal(addr) && !addr.IsLoopback() {
			origin.Kind = explain.FromPod
			origin.Node = n.Name
			origin.Namespace = "default"
		}
	}

	if origin.Kind != explain.FromPod {
		return origin
	}

	// Find out which pod it is: from the pods if they can be read, and else from the endpoints.
	if ps.Pods != nil {
		if p, ok := ps.Pods.PodByIP(addr); ok {
			origin.Name = p.Namespace + "/" + p.Name
			origin.Namespace = p.Namespace
			origin.Pod = &p
			return origin
		}
	}

	if b := ps.FindBackend(func(b *model.Backend) bool { return b.Addr.Addr() == addr && b.Pod != "" }); b != nil {
		origin.Name = b.Pod
		origin.Namespace, _, _ = strings.Cut(b.Pod, "/")
	}
	return origin
}
