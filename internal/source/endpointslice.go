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

// SliceObject is a converted EndpointSlice, with the name of its Service.
type SliceObject struct {
	Service           model.ServiceName
	Slice             *model.BackendSlice
	HiddenFromProxies bool // a label hides the slice from proxies; see isHiddenFromProxies
	Unusable          bool // the slice is ignored; Findings says why
	Findings          model.Findings
}

func (s *SliceObject) objectName() model.ObjectName {
	return model.ObjectName{Namespace: s.Service.Namespace, Name: s.Slice.Name}
}

func (s *SliceObject) equal(other *SliceObject) bool {
	return s.Service == other.Service &&
		s.HiddenFromProxies == other.HiddenFromProxies &&
		s.Unusable == other.Unusable &&
		slices.Equal(s.Findings, other.Findings) &&
		s.Slice.IPv6 == other.Slice.IPv6 &&
		s.Slice.ManagedBy == other.Slice.ManagedBy &&
		s.Slice.Shares == other.Slice.Shares &&
		slices.EqualFunc(s.Slice.Backends, other.Slice.Backends, sameBackend)
}

func sameBackend(a, b model.Backend) bool {
	return a.Addr == b.Addr && a.Protocol == b.Protocol && a.PortName == b.PortName &&
		a.Ready == b.Ready && a.Serving == b.Serving && a.Terminating == b.Terminating &&
		a.Hostname == b.Hostname && a.Pod == b.Pod && a.NodeName == b.NodeName && a.Zone == b.Zone &&
		slices.Equal(a.ForZones(), b.ForZones()) && slices.Equal(a.ForNodes(), b.ForNodes())
}

// ConvertEndpointSlice converts an EndpointSlice by kube-proxy's rules (see
// k8s.io/kubernetes/pkg/proxy/endpointslicecache.go). ok is false if the slice belongs to no Service. It is pure.
func ConvertEndpointSlice(slice *discoveryv1.EndpointSlice) (out *SliceObject, ok bool) {
	serviceName := slice.Labels[discoveryv1.LabelServiceName]
	if serviceName == "" {
		return nil, false
	}

	out = &SliceObject{
		Service: model.ServiceName{Namespace: slice.Namespace, Name: serviceName},
		Slice: &model.BackendSlice{
			Name:      slice.Name,
			IPv6:      slice.AddressType == discoveryv1.AddressTypeIPv6,
			ManagedBy: sliceManager(slice),
		},
		HiddenFromProxies: isHiddenFromProxies(slice),
	}
	if slice.AddressType == discoveryv1.AddressTypeFQDN {
		out.Unusable = true
		out.Findings = model.Findings{model.SliceUnused.Findingf("EndpointSlice %s is not used: it holds names "+
			"(addressType FQDN), and connections need addresses", slice.Name)}
		return out, true
	}

	triggerTime := slice.Annotations[corev1.EndpointsLastChangeTriggerTime]
	if t, err := time.Parse(time.RFC3339Nano, triggerTime); err == nil {
		out.Slice.TriggeredAt = t
	}
	out.Slice.Shares = slice.Annotations[SharesAnnotation]

	var warnings model.Warnings
	out.Slice.Backends = convertBackends(slice, &warnings)
	out.Findings = warnings.All()
	return out, true
}

// convertBackends returns one backend for each combination of a valid endpoint and a port of an EndpointSlice.
func convertBackends(slice *discoveryv1.EndpointSlice, warnings *model.Warnings) []model.Backend {
	ports := convertSlicePorts(slice.Ports)
	backends := make([]model.Backend, 0, len(slice.Endpoints)*len(ports))

	for i := range slice.Endpoints {
		backend, addr, ok := convertEndpoint(slice, &slice.Endpoints[i], warnings)
		if !ok {
			continue
		}
		for _, port := range ports {
			backend.Addr = netip.AddrPortFrom(addr, port.number)
			backend.Protocol = port.protocol
			backend.PortName = port.name
			backends = append(backends, backend)
		}
	}
	return backends
}

// sliceManager returns the name of the controller that manages an EndpointSlice. A slice that mirrors a selector-based
// Endpoints object counts as managed by model.SelectorController, because both kinds of slice are left behind when the
// Service loses its selector.
func sliceManager(slice *discoveryv1.EndpointSlice) string {
	manager := slice.Labels[discoveryv1.LabelManagedBy]
	endpointsManager := slice.Labels["endpoints.kubernetes.io/managed-by"]
	if manager == model.MirroringController && endpointsManager == "endpoint-controller" {
		return model.SelectorController
	}
	return manager
}

// isHiddenFromProxies reports whether proxies must skip an EndpointSlice because it has the label
// service.kubernetes.io/headless. The label is not trusted on slices from Kubernetes' own controllers, which leave it
// in place when a headless Service gets a ClusterIP.
func isHiddenFromProxies(slice *discoveryv1.EndpointSlice) bool {
	_, headless := slice.Labels[corev1.IsHeadlessService]
	manager := slice.Labels[discoveryv1.LabelManagedBy]
	return headless && manager != model.SelectorController && manager != model.MirroringController
}

// slicePort is a valid port of an EndpointSlice.
type slicePort struct {
	name     string
	number   uint16
	protocol model.Protocol
}

// convertSlicePorts returns the ports that have a name, a valid number and a known protocol. If there are none, it
// returns a single dummy port 0. DNS needs the endpoints of a headless Service without ports, and an endpoint is stored
// only together with a port.
func convertSlicePorts(apiPorts []discoveryv1.EndpointPort) []slicePort {
	ports := make([]slicePort, 0, len(apiPorts))
	for _, p := range apiPorts {
		if p.Name == nil || p.Port == nil {
			continue
		}

		protocol, known := ParseProtocol(ptr.Deref(p.Protocol, corev1.ProtocolTCP))
		if number, ok := model.PortNumber(*p.Port); ok && known {
			ports = append(ports, slicePort{name: *p.Name, number: number, protocol: protocol})
		}
	}

	if len(ports) == 0 {
		return []slicePort{{}}
	}
	return ports
}

// convertEndpoint returns an endpoint's address, and a backend with the fields that are the same for all ports. Only
// the first address is used, because the API defines no meaning for the others.
func convertEndpoint(
	slice *discoveryv1.EndpointSlice, endpoint *discoveryv1.Endpoint, warnings *model.Warnings,
) (model.Backend, netip.Addr, bool) {
	if len(endpoint.Addresses) == 0 {
		warnings.Addf("EndpointSlice %s has an endpoint without an address", slice.Name)
		return model.Backend{}, netip.Addr{}, false
	}

	wantIPv6 := slice.AddressType == discoveryv1.AddressTypeIPv6
	addr, ok := parseAddr(endpoint.Addresses[0])
	if !ok || addr.Is6() != wantIPv6 {
		warnings.Addf("EndpointSlice %s has an endpoint %q, which is not an %s address", slice.Name,
			endpoint.Addresses[0], slice.AddressType)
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
	if ref := endpoint.TargetRef; ref != nil && ref.Kind == "Pod" {
		backend.Pod = ref.Namespace + "/" + ref.Name
	}

	if hints := endpoint.Hints; hints != nil {
		backend.Hints = new(model.Hints)
		for _, zone := range hints.ForZones {
			backend.Hints.Zones = append(backend.Hints.Zones, zone.Name)
		}
		for _, node := range hints.ForNodes {
			backend.Hints.Nodes = append(backend.Hints.Nodes, node.Name)
		}
	}
	return backend, addr, true
}
