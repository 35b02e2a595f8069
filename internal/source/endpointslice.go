package source

import (
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/utils/ptr"

	"minato/internal/model"
)

// SliceObject is one EndpointSlice and the Service that it belongs to.
type SliceObject struct {
	Service  model.ServiceName
	Slice    *model.BackendSlice
	Headless bool // kept from proxies by its author; see isHiddenFromProxies
	Unusable bool // no Service gets it, for the reason in Findings
	Findings model.Findings
}

func (s *SliceObject) objectName() model.ObjectName {
	return model.ObjectName{Namespace: s.Service.Namespace, Name: s.Slice.Name}
}

func (s *SliceObject) equal(other *SliceObject) bool {
	return s.Service == other.Service && s.Headless == other.Headless && s.Unusable == other.Unusable &&
		slices.Equal(s.Findings, other.Findings) &&
		s.Slice.IPv6 == other.Slice.IPv6 && s.Slice.ManagedBy == other.Slice.ManagedBy && s.Slice.Shares == other.Slice.Shares &&
		slices.EqualFunc(s.Slice.Backends, other.Slice.Backends, sameBackend)
}

func sameBackend(a, b model.Backend) bool {
	return a.Addr == b.Addr && a.Protocol == b.Protocol && a.PortName == b.PortName &&
		a.Ready == b.Ready && a.Serving == b.Serving && a.Terminating == b.Terminating &&
		a.Hostname == b.Hostname && a.Pod == b.Pod && a.NodeName == b.NodeName && a.Zone == b.Zone &&
		slices.Equal(a.ForZones(), b.ForZones()) && slices.Equal(a.ForNodes(), b.ForNodes())
}

// ConvertEndpointSlice converts an API object. It is pure; ok is false for a slice that belongs to no Service. The
// rules are kube-proxy's (k8s.io/kubernetes/pkg/proxy/endpointslicecache.go).
func ConvertEndpointSlice(slice *discoveryv1.EndpointSlice) (out *SliceObject, ok bool) {
	serviceName := slice.Labels[discoveryv1.LabelServiceName]
	if serviceName == "" {
		return nil, false
	}

	converted := &model.BackendSlice{Name: slice.Name, IPv6: slice.AddressType == discoveryv1.AddressTypeIPv6, ManagedBy: sliceManager(slice)}
	out = &SliceObject{
		Service:  model.ServiceName{Namespace: slice.Namespace, Name: serviceName},
		Slice:    converted,
		Headless: isHiddenFromProxies(slice),
	}
	if slice.AddressType == discoveryv1.AddressTypeFQDN {
		out.Unusable = true
		out.Findings = model.Findings{model.SliceUnused.Findingf("EndpointSlice %s is not used: it holds names "+
			"(addressType FQDN), and connections need addresses", slice.Name)}
		return out, true
	}

	var warnings model.Warnings
	if t, err := time.Parse(time.RFC3339Nano, slice.Annotations[corev1.EndpointsLastChangeTriggerTime]); err == nil {
		converted.TriggeredAt = t
	}

	converted.Shares = slice.Annotations[SharesAnnotation]
	ports := convertSlicePorts(slice.Ports)
	converted.Backends = make([]model.Backend, 0, len(slice.Endpoints)*len(ports))
	for i := range slice.Endpoints {
		b, addr, ok := convertEndpoint(slice, &slice.Endpoints[i], converted.IPv6, &warnings)
		if !ok {
			continue
		}
		for _, p := range ports {
			b.Addr = netip.AddrPortFrom(addr, p.number)
			b.Protocol = p.protocol
			b.PortName = p.name
			converted.Backends = append(converted.Backends, b)
		}
	}

	out.Findings = warnings.All()
	return out, true
}

// sliceManager names who keeps a slice up to date. The copy of an Endpoints object that was made for a selector counts as
// the selector's: when the Service loses its selector, both stay behind.
func sliceManager(slice *discoveryv1.EndpointSlice) string {
	manager := slice.Labels[discoveryv1.LabelManagedBy]
	if manager == model.MirroringController && slice.Labels["endpoints.kubernetes.io/managed-by"] == "endpoint-controller" {
		return model.SelectorController
	}
	return manager
}

// isHiddenFromProxies reports whether the author of a slice has kept it from proxies by the label
// service.kubernetes.io/headless. Upstream's controllers set that label too, but do not remove it when a headless
// Service gets a ClusterIP: on their slices it says nothing, because the Service itself says whether it is headless.
func isHiddenFromProxies(slice *discoveryv1.EndpointSlice) bool {
	_, headless := slice.Labels[corev1.IsHeadlessService]
	manager := slice.Labels[discoveryv1.LabelManagedBy]
	return headless && manager != model.SelectorController && manager != model.MirroringController
}

type slicePort struct {
	name     string
	number   uint16
	protocol model.Protocol
}

// convertSlicePorts are the ports with a name and a number. Without any, endpoints are kept with port 0 and no protocol,
// which joins no frontend: a headless Service without ports has its addresses in DNS only.
func convertSlicePorts(apiPorts []discoveryv1.EndpointPort) []slicePort {
	ports := make([]slicePort, 0, len(apiPorts))
	for _, p := range apiPorts {
		if p.Name == nil || p.Port == nil {
			continue
		}
		protocol, known := ParseProtocol(ptr.Deref(p.Protocol, corev1.ProtocolTCP))
		if number, ok := model.PortNumber(*p.Port); ok && known {
			ports = append(ports, slicePort{*p.Name, number, protocol})
		}
	}

	if len(ports) == 0 {
		return []slicePort{{}}
	}
	return ports
}

// convertEndpoint converts what the backends of all ports of an endpoint share. Only its first address counts: the API
// gives no meaning to others.
func convertEndpoint(slice *discoveryv1.EndpointSlice, endpoint *discoveryv1.Endpoint, ipv6 bool, warnings *model.Warnings) (model.Backend,
	netip.Addr, bool) {
	if len(endpoint.Addresses) == 0 {
		warnings.Addf("EndpointSlice %s has an endpoint without an address", slice.Name)
		return model.Backend{}, netip.Addr{}, false
	}

	addr, ok := parseAddr(endpoint.Addresses[0])
	if !ok || addr.Is6() != ipv6 {
		warnings.Addf("EndpointSlice %s has an endpoint %q, which is not an %s address", slice.Name, endpoint.Addresses[0], slice.AddressType)
		return model.Backend{}, netip.Addr{}, false
	}

	backend := model.Backend{
		Ready:       ptr.Deref(endpoint.Conditions.Ready, true),
		Serving:     ptr.Deref(endpoint.Conditions.Serving, true),
		Terminating: ptr.Deref(endpoint.Conditions.Terminating, false),
		Hostname:    ptr.Deref(endpoint.Hostname, ""),
		NodeName:    ptr.Deref(endpoint.NodeName, ""),
		Zone:        ptr.Deref(endpoint.Zone, ""),
	}
	if t := endpoint.TargetRef; t != nil && t.Kind == "Pod" {
		backend.Pod = t.Namespace + "/" + t.Name
	}

	if h := endpoint.Hints; h != nil {
		backend.Hints = new(model.Hints)
		for _, z := range h.ForZones {
			backend.Hints.Zones = append(backend.Hints.Zones, z.Name)
		}
		for _, n := range h.ForNodes {
			backend.Hints.Nodes = append(backend.Hints.Nodes, n.Name)
		}
	}
	return backend, addr, true
}
