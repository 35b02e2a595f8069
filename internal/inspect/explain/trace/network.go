package trace

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
)

// networkCheck reports possible problems with the network and the proxies between a client and its backends.
type networkCheck struct {
	*cause.Cluster
	result        *explain.Result
	kernelQueried bool // the node's nftables rules were read
}

// run adds to NotChecked the parts of the network path that the API does not reveal, such as firewalls. It also adds a
// doubt for each node on the path that is not Ready or has no working kube-proxy.
func (nc networkCheck) run() {
	r := nc.result
	if r.Verdict != explain.Delivered || !nc.APIOnly || nc.FromManifests {
		return
	}

	backends := r.Backends
	if r.HTTP != nil && len(backends) == 0 {
		backends = r.HTTP.Backends
	}

	if r.From.Kind == explain.FromLAN && r.FrontendKind == model.NodePort.String() {
		r.Uncheckedf("whether the client can reach %s at all: firewalls, security groups, or nodes inside Docker or a VM "+
			"(kind, minikube)", r.Addr)
	}
	// A node forwards the connection through a Service, but its rules were not read, so they may be missing.
	if r.TrafficPolicy != "" && !nc.kernelQueried {
		nc.checkKubeProxy(r.Node)
		r.Uncheckedf("whether the proxy of %s has programmed these rules", r.Node)
	}

	start := cmp.Or(r.Node, r.From.Node)
	mayCrossNodes := func(c explain.Backend) bool {
		return c.Pod != "" && !r.UsesDSR() && (c.Node != start || r.From.IsAnyPod)
	}
	if slices.ContainsFunc(backends, mayCrossNodes) {
		r.Uncheckedf("whether the pod network carries packets between the nodes")
	}

	if r.TrafficPolicy != "" && r.From.Kind == explain.FromPod && !nc.HasNodeLocalDNS {
		nc.noteBridgeRequirements(backends)
	}

	hasClusterCIDRs := nc.ProxySettings != nil && len(nc.ProxySettings.ClusterCIDRs) > 0
	if r.From.Kind == explain.FromNode && r.FrontendKind == model.ClusterIP.String() && hasClusterCIDRs {
		r.Notef("the proxy masquerades the connections of nodes, so the backend may see the node's address in the pod " +
			"network")
	}

	if r.Lookup != nil && r.Lookup.Resolver != "" {
		r.Uncheckedf("whether the queries reach the cluster's DNS")
	}

	for _, c := range append([]explain.Backend{{Node: start}}, backends...) {
		if n := nc.Snapshot.NodeByName(c.Node); n != nil && !n.Ready {
			r.AddDoubtWithoutAdvice(model.NodeUnavailable.Findingf("node %s is not Ready", n.Name).Fixf("%s",
				"run `kubectl describe node "+n.Name+"` to see why"))
		}
	}
}

// noteBridgeRequirements lists the bridge settings (hairpin mode, br_netfilter) that the connection needs if a backend
// is on the client's node.
func (nc networkCheck) noteBridgeRequirements(backends []explain.Backend) {
	for _, c := range backends {
		if c.Addr.Addr() == nc.result.From.Addr {
			nc.result.Uncheckedf("whether the pod can reach itself through the Service, which needs hairpin mode in a bridge")
		} else if c.Pod != "" && c.Node == nc.result.From.Node {
			nc.result.Uncheckedf(
				"whether replies from pods on the same node pass the proxy, which needs br_netfilter in a bridge")
		}
	}
}

// checkKubeProxy adds a doubt if the cluster runs kube-proxy, but the node has no ready kube-proxy pod.
func (nc networkCheck) checkKubeProxy(node string) {
	if nc.Pods == nil || nc.VisibleNamespaces != nil || nc.Snapshot.AgentsKnown() {
		return
	}

	pods, _ := nc.Pods.SelectedPods("kube-system", "k8s-app=kube-proxy")
	onNode := slices.DeleteFunc(slices.Clone(pods), func(p model.Pod) bool { return p.Node != node })
	switch {
	case len(pods) == 0 || slices.ContainsFunc(onNode, func(p model.Pod) bool { return p.NotReadyReason == "" }):
	case len(onNode) == 0:
		nc.result.AddDoubt(model.NodeUnavailable.Finding(node+" has no pod of kube-proxy, unlike other nodes",
			"`kubectl -n kube-system describe daemonset kube-proxy` shows its node selector and its tolerations"))
	default:
		nc.result.AddDoubt(model.NodeUnavailable.Findingf("kube-proxy does not work on %s: %s",
			node, onNode[0].NotReadyReason).
			Fixf("run `kubectl -n kube-system logs %s` to see why", onNode[0].Name))
	}
}

// alternateNodePort returns the same NodePort on a node that has a backend, if an external connection enters at a node
// without one. Otherwise the result is invalid.
func (t *trace) alternateNodePort() (nodePort netip.AddrPort) {
	if t.from.Kind != explain.FromLAN || t.result.FrontendKind != model.NodePort.String() {
		return nodePort
	}

	for _, c := range t.result.Backends {
		if c.Node == t.result.Node {
			return netip.AddrPort{}
		}
		if n := t.Snapshot.NodeByName(c.Node); n != nil {
			nodePort = netip.AddrPortFrom(n.Addr(t.result.Addr.Addr().Is6()), t.result.Addr.Port())
		}
	}
	return nodePort
}
