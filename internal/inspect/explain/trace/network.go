package trace

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
)

// network judges the links and proxies on the path of a result.
type network struct {
	*cause.Cluster
	r           *explain.Result
	kernelAsked bool // the node that chooses the backend was asked for its rules
}

// doubt says what lies between the client and the backends of a delivered connection, and cannot be seen from the API.
func (nw network) doubt() {
	r := nw.r
	if r.Verdict != explain.Delivered || !nw.APIOnly || nw.FromManifests {
		return
	}

	backends := r.Backends
	if r.HTTP != nil && len(backends) == 0 {
		backends = r.HTTP.Backends
	}
	if r.From.Kind == explain.FromLAN && r.Kind == model.NodePort.String() {
		r.Uncheckedf("whether the client can reach %s at all: firewalls, security groups, or nodes inside Docker or a VM "+
			"(kind, minikube)", r.Addr)
	}
	if r.Policy != "" && !nw.kernelAsked {
		nw.kubeProxy(r.Node)
		r.Uncheckedf("whether the proxy of %s has programmed these rules", r.Node)
	}

	start := cmp.Or(r.Node, r.From.Node)
	if slices.ContainsFunc(backends, func(c explain.Backend) bool {
		return c.Pod != "" && !r.UsesDSR() &&
			(c.Node != start || r.From.Assumed)
	}) {
		r.Uncheckedf("whether the pod network carries packets between the nodes")
	}

	if r.Policy != "" && r.From.Kind == explain.FromPod && !nw.LocalDNS {
		nw.ownNode(backends)
	}

	if r.From.Kind == explain.FromNode && r.Kind == model.ClusterIP.String() && nw.ProxySettings != nil &&
		len(nw.ProxySettings.ClusterCIDRs) > 0 {
		r.Notef("the proxy masquerades the connections of nodes, so the backend may see the node's address in the pod " +
			"network")
	}

	if r.Lookup != nil && r.Lookup.Resolver != "" {
		r.Uncheckedf("whether the queries reach the cluster's DNS")
	}

	for _, c := range append([]explain.Backend{{Node: start}}, backends...) {
		if n := nw.Snapshot.NodeByName(c.Node); n != nil && !n.Ready {
			r.AddDoubtWithoutAdvice(model.NodeUnavailable.Findingf("node %s is not Ready", n.Name).Fixf("%s",
				"run `kubectl describe node "+n.Name+"` to see why"))
		}
	}
}

// ownNode says what a bridge between the pods of the client's node needs for a connection through a Service.
func (nw network) ownNode(backends []explain.Backend) {
	for _, c := range backends {
		if c.Addr.Addr() == nw.r.From.Addr {
			nw.r.Uncheckedf("whether the pod can reach itself through the Service, which needs hairpin mode in a bridge")
		} else if c.Pod != "" && c.Node == nw.r.From.Node {
			nw.r.Uncheckedf("whether replies from pods on the same node pass the proxy, which needs br_netfilter in a bridge")
		}
	}
}

// kubeProxy doubts the verdict if the cluster has pods of kube-proxy, and that of a node does not work.
func (nw network) kubeProxy(node string) {
	if nw.Pods == nil || nw.VisibleNamespaces != nil || nw.Snapshot.AgentsKnown() {
		return
	}

	pods, _ := nw.Pods.SelectedPods("kube-system", "k8s-app=kube-proxy")
	own := slices.DeleteFunc(slices.Clone(pods), func(p model.Pod) bool { return p.Node != node })
	switch {
	case len(pods) == 0 || slices.ContainsFunc(own, func(p model.Pod) bool { return p.NotReadyReason == "" }):
	case len(own) == 0:
		nw.r.AddDoubt(model.NodeUnavailable.Finding(node+" has no pod of kube-proxy, unlike other nodes",
			"`kubectl -n kube-system describe daemonset kube-proxy` shows its node selector and its tolerations"))
	default:
		nw.r.AddDoubt(model.NodeUnavailable.Findingf("kube-proxy does not work on %s: %s", node, own[0].NotReadyReason).
			Fixf("run `kubectl -n kube-system logs %s` to see why", own[0].Name))
	}
}

// shortcut returns the NodePort on a node with a backend, if a connection from outside enters at a node without one.
func (t *trace) shortcut() (at netip.AddrPort) {
	if t.from.Kind != explain.FromLAN || t.r.Kind != model.NodePort.String() {
		return at
	}
	for _, c := range t.r.Backends {
		if c.Node == t.r.Node {
			return netip.AddrPort{}
		} else if n := t.Snapshot.NodeByName(c.Node); n != nil {
			at = netip.AddrPortFrom(n.Addr(t.r.Addr.Addr().Is6()), t.r.Addr.Port())
		}
	}
	return at
}
