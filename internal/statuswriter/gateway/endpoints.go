package gateway

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	discoveryv1 "k8s.io/api/discovery/v1"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/statuswriter/proxyservice"
)

// maxEndpointsPerSlice is the limit set by the Kubernetes API.
const maxEndpointsPerSlice = 1000

// desiredSlices returns the EndpointSlices that the Service of a Gateway should have. Each port has its own slices, so
// adding or removing a port never moves the endpoints of another port.
func (sr *serviceReconciler) desiredSlices(s *model.Snapshot, g *model.Gateway, state *serviceState,
	have *model.Service) (result []*discoveryv1.EndpointSlice) {
	addSlice := func(suffix string, family discoveryv1.AddressType) *discoveryv1.EndpointSlice {
		slice := sr.writer.NewSlice(have.Name, have.Name.Name+"-"+suffix, family)
		maps.Copy(slice.Labels, gatewayLabels(g))
		slice.OwnerReferences = ownerReferences(g)
		result = append(result, slice)
		return slice
	}

	for _, p := range state.ports {
		if !p.Proxied || p.TargetPort == 0 {
			continue
		}

		for _, family := range []discoveryv1.AddressType{discoveryv1.AddressTypeIPv4, discoveryv1.AddressTypeIPv6} {
			chunks := slices.Chunk(sr.proxyEndpoints(s, have, p, family == discoveryv1.AddressTypeIPv6), maxEndpointsPerSlice)
			for i, endpoints := range slices.Collect(chunks) {
				slice := addSlice(fmt.Sprintf("%s-%s-%d", p.Name(), strings.ToLower(string(family)), i), family)
				slice.Endpoints = endpoints
				if g.IsInternal() {
					proxyservice.PreferSameNode(slice.Endpoints)
				}
				for _, p := range p.WithHTTP3Port() {
					slice.Ports = append(slice.Ports, discoveryv1.EndpointPort{
						Name:     new(p.Name()),
						Port:     new(int32(p.TargetPort)),
						Protocol: new(proxyservice.APIProtocol(p.Protocol)),
					})
				}
			}
		}
	}

	// TCPRoutes and UDPRoutes reach the nodes as an annotation that lists each port's weighted backends ("shares"). It
	// goes on an extra EndpointSlice without endpoints.
	if shares := source.EncodeShares(state.ports); shares != "" {
		addSlice("shares", discoveryv1.AddressTypeIPv4).Annotations = map[string]string{source.SharesAnnotation: shares}
	}
	return result
}

// proxyEndpoints returns the endpoints of the proxies that serve a Gateway port, for one IP family. They come from
// Config.ProxyService if it is set, and otherwise from the nodes whose proxy listens on the target port.
func (sr *serviceReconciler) proxyEndpoints(s *model.Snapshot, have *model.Service, p model.GatewayPort,
	ipv6 bool) []discoveryv1.Endpoint {
	if sr.cfg.ProxyService != (model.ServiceName{}) {
		if proxySvc := s.Service(sr.cfg.ProxyService); proxySvc != nil {
			return proxyservice.Endpoints(ipv6, proxySvc.Slices...)
		}
		return nil
	}

	// A node whose proxy is still starting stays an endpoint if it was a ready endpoint before.
	wasReadyByNode := map[string]bool{}
	for b := range have.Backends(p.Name(), model.TCP) {
		wasReadyByNode[b.NodeName] = wasReadyByNode[b.NodeName] || (b.Ready && b.Addr.Port() == p.TargetPort)
	}

	listens := func(node string) (listening, known bool) {
		return sr.cfg.ListensOnTargetPort(node, p.TargetPort)
	}
	nodes := new(model.BackendSlice)
	for _, n := range proxyservice.ProxyNodes(s, wasReadyByNode, listens) {
		if a := n.Addr(ipv6); a.IsValid() {
			nodes.Backends = append(nodes.Backends,
				model.Backend{Addr: netip.AddrPortFrom(a, p.TargetPort), NodeName: n.Name, Ready: true, Serving: true})
		}
	}
	return proxyservice.Endpoints(ipv6, nodes)
}
