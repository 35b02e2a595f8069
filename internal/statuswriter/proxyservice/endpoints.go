package proxyservice

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"minato/internal/model"
)

// ProxyNode is a node whose proxy listens for a front.
type ProxyNode[P comparable] struct {
	*model.Node
	Ports P
}

// ProxyNodes returns the nodes behind a front. listens returns the ports of a node's proxy, which are zero if it has
// none. Nodes that are not Ready count only if none is, as after the machine was suspended.
//
// While a proxy starts, its ports are not known, and it keeps those in had. Otherwise the front would lose all its
// endpoints at every start, and its address would go from node to node.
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
	return byReady[len(byReady[true]) > 0]
}

// Endpoints returns the endpoints of one IP family, each once, in the order of their addresses. It is never nil.
func Endpoints(ipv6 bool, from ...*model.BackendSlice) []discoveryv1.Endpoint {
	var backends []model.Backend
	for _, slice := range from {
		backends = append(backends, slice.Backends...)
	}
	backends = slices.DeleteFunc(backends, func(b model.Backend) bool { return b.Addr.Addr().Is6() != ipv6 })
	slices.SortStableFunc(backends, func(a, b model.Backend) int { return a.Addr.Addr().Compare(b.Addr.Addr()) })
	endpoints := []discoveryv1.Endpoint{}
	for _, b := range slices.CompactFunc(backends,
		func(a, b model.Backend) bool { return a.Addr.Addr() == b.Addr.Addr() }) {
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
