package query

import (
	"net/netip"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

func (w reader) origin(q explain.Query) (explain.Origin, error) {
	kind, rest := kindOf(q.From)
	switch {
	case q.From == explain.FromAPIServer && w.DefaultNode() != nil:
		return w.APIServerOrigins()[0], nil
	case q.From == "", q.From == explain.FromAPIServer:
		return w.somePod(q.Namespace)
	case q.From == explain.FromLAN:
		o := explain.Origin{Kind: explain.FromLAN, Name: explain.FromLAN}
		if len(w.LANAddrs) > 0 {
			o.Addr = w.LANAddrs[0]
		}
		return o, nil
	case kind == "Pod":
		return w.pod(inNamespace(rest, q.Namespace))
	case isWorkload(kind):
		p, err := w.podOf(kind, inNamespace(rest, q.Namespace))
		return explain.PodOrigin(p), err
	case kind == "Node":
		n := w.Snapshot.NodeByName(rest)
		if n == nil {
			return explain.Origin{}, w.missing("Node", model.ObjectName{Name: rest},
				"there is no node %q%s", rest, w.lookWith("`kubectl get nodes` shows all nodes"))
		}
		return explain.NodeOrigin(n), nil
	}

	a, err := netip.ParseAddr(q.From)
	if err != nil {
		return explain.Origin{}, explain.InvalidQueryf("cannot read --from %q: write pod/NAMESPACE/NAME, node/NAME, lan, "+
			"apiserver, or an address", q.From)
	}
	return w.at(a.Unmap()), nil
}

// somePod represents any pod of a namespace, on the first node.
func (w reader) somePod(namespace string) (explain.Origin, error) {
	if n := w.DefaultNode(); n != nil {
		return explain.Origin{Kind: explain.FromPod, Node: n.Name, Assumed: true, Namespace: namespace}, nil
	}
	return explain.Origin{},
		explain.InvalidQueryf("there is no node yet, so no pod can be the source; wait until `kubectl " +
			"get nodes` shows one")
}

func (w reader) pod(n model.ObjectName) (explain.Origin, error) {
	o := explain.Origin{Kind: explain.FromPod, Name: n.String(), Namespace: n.Namespace}
	if w.Pods != nil {
		p, err := w.podOf("Pod", n)
		return explain.PodOrigin(p), err
	}
	if b := w.FindBackend(func(b *model.Backend) bool { return b.Pod == o.Name }); b != nil {
		o.Addr = b.Addr.Addr()
		o.Node = b.NodeName
		return o, nil
	}
	return o, explain.InvalidQueryf(
		"pod %s belongs to no Service, so its node is not known; use --from ADDRESS or node/NAME",
		n)
}

// at finds the node, pod or machine that has an address.
func (w reader) at(a netip.Addr) explain.Origin {
	if n := w.Snapshot.NodeByAddr(a); n != nil {
		return explain.Origin{Kind: explain.FromNode, Name: n.Name, Node: n.Name, Addr: a}
	}

	if w.APIOnly { // many pod networks ignore the ranges of the Node objects
		if p, ok := w.Pods.PodByIP(a); ok {
			return explain.PodOrigin(p)
		}
	}

	o := explain.Origin{Kind: explain.FromLAN, Addr: a}
	for n := range w.Snapshot.Nodes() {
		if n.IsLocal(a) && !a.IsLoopback() {
			o.Kind = explain.FromPod
			o.Node = n.Name
			o.Namespace = "default"
		}
	}

	if o.Kind != explain.FromPod {
		return o
	}

	if w.Pods != nil {
		if p, ok := w.Pods.PodByIP(a); ok {
			o.Name = p.Namespace + "/" + p.Name
			o.Namespace = p.Namespace
			o.Pod = &p
			return o
		}
	}

	if b := w.FindBackend(func(b *model.Backend) bool { return b.Addr.Addr() == a && b.Pod != "" }); b != nil {
		o.Name = b.Pod
		o.Namespace, _, _ = strings.Cut(b.Pod, "/")
	}
	return o
}
