package explain

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// way says what lies between the client and the backends of a delivered connection, and cannot be seen from the API.
func (t *trace) way() {
	r := t.r
	if r.Verdict != Delivered || !t.Foreign || t.Planned {
		return
	}
	backends := r.Backends
	if r.HTTP != nil && len(backends) == 0 {
		backends = r.HTTP.Backends
	}
	t.httpProxy()
	if r.From.Kind == fromLAN && r.Kind == model.NodePort.String() {
		r.uncheckedf("whether the client can reach %s at all: firewalls, security groups, or nodes inside Docker or a VM "+
			"(kind, minikube)", r.Addr)
	}
	if r.Policy != "" && t.Held == nil {
		t.kubeProxy(r.Node)
		r.uncheckedf("whether the proxy of %s has programmed these rules", r.Node)
	}
	start := cmp.Or(r.Node, r.From.Node)
	if slices.ContainsFunc(backends, func(c Choice) bool { return c.Pod != "" && (c.Node != start || r.From.Assumed) }) {
		r.uncheckedf("whether the pod network carries packets between the nodes")
	}
	if r.Policy != "" && r.From.Kind == fromPod && !t.LocalDNS {
		t.ownNode(backends)
	}
	if r.From.Kind == fromNode && r.Kind == model.ClusterIP.String() && t.Proxy != nil && len(t.Proxy.ClusterCIDRs) > 0 {
		r.notef("the proxy masquerades the connections of nodes, so the backend may see the node's address in the pod network")
	}
	if r.Lookup != nil && r.Lookup.Resolver != "" {
		r.uncheckedf("whether the queries reach the cluster's DNS")
	}
	for _, name := range append([]string{start}, nodesOfChoices(backends)...) {
		if n := t.Snapshot.NodeNamed(name); n != nil && !n.Ready {
			r.Doubt = cmp.Or(r.Doubt, fmt.Sprintf("node %s is not Ready", name))
		}
	}
}

// httpProxy says so if the client's environment sends the request elsewhere.
func (t *trace) httpProxy() {
	if t.HTTPProxy == nil || t.to.url == nil || t.from.pod == nil && t.from.Name != fromLAN && t.from.Kind != fromNode {
		return
	}
	if variable := t.HTTPProxy(t.from.pod, t.to.url); variable != "" {
		t.r.NotChecked.Add(model.UncheckedDetour.Findingf("whether the client uses %s, which sends its request to a "+
			"proxy: if so, add %s to no_proxy",
			variable, t.to.url.Hostname()))
	}
}

// ownNode says what a bridge between the pods of the client's node needs for a connection through a Service.
func (t *trace) ownNode(backends []Choice) {
	for _, c := range backends {
		if c.Addr.Addr() == t.from.Addr {
			t.r.uncheckedf("whether the pod can reach itself through the Service, which needs hairpin mode in a bridge")
		} else if c.Pod != "" && c.Node == t.from.Node {
			t.r.uncheckedf("whether replies from pods on the same node pass the proxy, which needs br_netfilter in a bridge")
		}
	}
}

func nodesOfChoices(all []Choice) (nodes []string) {
	for _, c := range all {
		nodes = append(nodes, c.Node)
	}
	return nodes
}

// kubeProxy doubts the verdict if the cluster has pods of kube-proxy, and that of a node does not work.
func (t *trace) kubeProxy(node string) {
	if t.Pods == nil || t.Only != nil || t.Snapshot.AgentsKnown() {
		return
	}
	pods, _ := t.Pods.Selected("kube-system", "k8s-app=kube-proxy")
	own := slices.DeleteFunc(slices.Clone(pods), func(p model.Pod) bool { return p.Node != node })
	switch {
	case len(pods) == 0 || slices.ContainsFunc(own, func(p model.Pod) bool { return p.Trouble == "" }):
	case len(own) == 0:
		t.r.Doubt = cmp.Or(t.r.Doubt, fmt.Sprintf("%s has no pod of kube-proxy, unlike other nodes", node))
		t.r.advise("`kubectl -n kube-system describe daemonset kube-proxy` shows its node selector and its tolerations")
	default:
		t.r.Doubt = cmp.Or(t.r.Doubt, fmt.Sprintf("kube-proxy does not work on %s: %s", node, own[0].Trouble))
		t.r.advise("`kubectl -n kube-system logs %s` says why", own[0].Name)
	}
}

// shortcut returns the NodePort on a node with a backend, if a connection from outside enters at a node without one.
func (t *trace) shortcut() (at netip.AddrPort) {
	if t.from.Kind != fromLAN || t.r.Kind != model.NodePort.String() {
		return at
	}
	for _, c := range t.r.Backends {
		if c.Node == t.r.Node {
			return netip.AddrPort{}
		} else if n := t.Snapshot.NodeNamed(c.Node); n != nil {
			at = netip.AddrPortFrom(n.Addr(t.r.Addr.Addr().Is6()), t.r.Addr.Port())
		}
	}
	return at
}
