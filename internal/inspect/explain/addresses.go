package explain

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// ServiceFQDN returns the fully qualified name of a Service, without its final dot.
func (w *World) ServiceFQDN(n model.ServiceName) string {
	return n.Name + "." + n.Namespace + ".svc." + w.Zone.Domain
}

// ServiceByFQDN returns the Service that has a fully qualified name; nil if there is none.
func (w *World) ServiceByFQDN(name string) *model.Service {
	short, ok := strings.CutSuffix(name, ".svc."+w.Zone.MatchDomain(name))
	labels := strings.Split(short, ".")
	if !ok || len(labels) != 2 {
		return nil
	}
	return w.Snapshot.Service(model.ServiceName{Namespace: labels[1], Name: labels[0]})
}

// NodeByPodIP returns the node whose pod CIDR contains addr, or nil.
func (w *World) NodeByPodIP(addr netip.Addr) *model.Node {
	for n := range w.Snapshot.Nodes() {
		if model.PrefixesContain(n.PodCIDRs, addr) {
			return n
		}
	}
	return nil
}

// InServiceRange reports whether an address lies in a range of ClusterIPs.
func (w *World) InServiceRange(a netip.Addr) bool {
	return model.PrefixesContain(w.ServiceCIDRs, a)
}

// NamespaceFromFQDN returns the namespace in a fully qualified name of a Service or pod; empty for other names.
func (w *World) NamespaceFromFQDN(name string) string {
	short, ok := strings.CutSuffix(name, ".svc."+w.Zone.MatchDomain(name))
	if !ok {
		return ""
	}
	return short[strings.LastIndexByte(short, '.')+1:]
}

// FindBackend returns the first backend of any Service that satisfies match, or nil.
func (w *World) FindBackend(match func(*model.Backend) bool) *model.Backend {
	for s := range w.Snapshot.Services() {
		for b := range s.AllBackends() {
			if match(b) {
				return b
			}
		}
	}
	return nil
}

// DefaultNode returns the first node that is ready and is not missing its agent. It falls back to the first node, and
// returns nil if there are no nodes.
func (w *World) DefaultNode() (first *model.Node) {
	for n := range w.Snapshot.Nodes() {
		if n.Ready && !w.Snapshot.LacksAgent(n.Name) {
			return n
		}
		first = cmp.Or(first, n)
	}
	return first
}

// PickAddr returns the first of addrs in the client's IP family, or else the first address. addrs must not be empty.
func (w *World) PickAddr(from Origin, addrs []netip.Addr) netip.Addr {
	ipv6 := from.Addr.Is6()
	// A client without a known address uses IPv6 only if its node has IPv6 but no IPv4.
	if n := w.Snapshot.NodeByName(from.Node); n != nil && !from.Addr.IsValid() {
		ipv6 = n.Addr(true).IsValid() && !n.Addr(false).IsValid()
	}

	for _, a := range addrs {
		if a.Is6() == ipv6 {
			return a
		}
	}
	return addrs[0]
}

// IsNamespaceVisible reports whether the Services of a namespace are known.
func (w *World) IsNamespaceVisible(namespace string) bool {
	return w.VisibleNamespaces == nil || namespace == "" || slices.Contains(w.VisibleNamespaces, namespace)
}

// HiddenNamespaceError returns the error for a connection into a namespace whose Services the account cannot list.
func HiddenNamespaceError(namespace string) error {
	return InvalidQueryf(
		"this account may not list the services and endpointslices in namespace %s, where the connection "+
			"goes; use an account that may", namespace)
}
