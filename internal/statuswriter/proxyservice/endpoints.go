package proxyservice

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"minato/internal/model"
)

// ProxyNode is a node together with the ports on which its proxy listens.
type ProxyNode[P comparable] struct {
	*model.Node
	Ports P
}

// ProxyNodes returns the nodes that should be the endpoints of a proxy Service. listens returns the ports of a node's
// proxy, or the zero value if it has none. NotReady nodes are used only if no node is Ready, which happens after the
// machine wakes from suspend.
//
// While a proxy is starting, its ports are unknown and are taken from previous. Otherwise the Service would lose all
// endpoints at every restart, and its address would move from node to node.
func ProxyNodes[P comparable](s *model.Snapshot, previous map[string]P,
	listens func(node string) (ports P, known bool)) []ProxyNode[P] {
	var none P
	byReady := map[bool][]ProxyNode[P]{}
	for n := range s.Nodes() {
		ports, known := listens(n.Name)
		if !known {
			ports = previous[n.Name]
		}
		if len(n.Addrs) > 0 && ports != none {
			byReady[n.Ready] = append(byReady[n.Ready], ProxyNode[P]{n, ports})
		}
	}

	if len(byReady[true]) > 0 {
		return byReady[true]
	}
	return byReady[false]
}

// Endpoints converts the backends of one IP family to endpoints, sorted by address and without duplicates. The result
// is never nil.
func Endpoints(ipv6 bool, from ...*model.BackendSlice) []discoveryv1.Endpoint {
	var backends []model.Backend
	for _, slice := range from {
		backends = append(backends, slice.Backends...)
	}

	backends = slices.DeleteFunc(backends, func(b model.Backend) bool { return b.Addr.Addr().Is6() != ipv6 })
	slices.SortStableFunc(backends, func(a, b model.Backend) int { return a.Addr.Addr().Compare(b.Addr.Addr()) })
	backends = slices.CompactFunc(backends, func(a, b model.Backend) bool { return a.Addr.Addr() == b.Addr.Addr() })

	endpoints := []discoveryv1.Endpoint{}
	for _, b := range backends {
		endpoints = append(endpoints, toEndpoint(b))
	}
	return endpoints
}

func toEndpoint(b model.Backend) discoveryv1.Endpoint {
	e := discoveryv1.Endpoint{
		Addresses:  []string{b.Addr.Addr().String()},
		Conditions: discoveryv1.EndpointConditions{Ready: &b.Ready, Serving: &b.Serving, Terminating: &b.Terminating},
	}
	if b.NodeName != "" {
		e.NodeName = &b.NodeName
	}
	if b.Zone != "" {
		e.Zone = &b.Zone
	}
	if namespace, name, ok := strings.Cut(b.Pod, "/"); ok {
		e.TargetRef = &corev1.ObjectReference{Kind: "Pod", Namespace: namespace, Name: name}
	}
	return e
}
