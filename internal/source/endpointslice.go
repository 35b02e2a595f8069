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
	Headless bool // kept from proxies by its author; see keptFromProxies
	Unusable bool // no Service gets it, for the reason in Findings
	Findings model.Findings
}

func (o *SliceObject) name() model.ObjectName {
	return model.ObjectName{Namespace: o.Service.Namespace, Name: o.Slice.Name}
}

func (o *SliceObject) equal(p *SliceObject) bool {
	return o.Service == p.Service && o.Headless == p.Headless && o.Unusable == p.Unusable &&
		slices.Equal(o.Findings, p.Findings) &&
		o.Slice.IPv6 == p.Slice.IPv6 && o.Slice.ManagedBy == p.Slice.ManagedBy && o.Slice.Shares == p.Slice.Shares &&
		slices.EqualFunc(o.Slice.Backends, p.Slice.Backends, sameBackend)
}

func sameBackend(a, b model.Backend) bool {
	return a.Addr == b.Addr && a.Protocol == b.Protocol && a.PortName == b.PortName &&
		a.Ready == b.Ready && a.Serving == b.Serving && a.Terminating == b.Terminating &&
		a.Hostname == b.Hostname && a.Pod == b.Pod && a.NodeName == b.NodeName && a.Zone == b.Zone &&
		slices.Equal(a.ForZones(), b.ForZones()) && slices.Equal(a.ForNodes(), b.ForNodes())
}

// ConvertEndpointSlice converts an API object. It is pure; ok is false for a slice that belongs to no Service. The
// rules are kube-proxy's (k8s.io/kubernetes/pkg/proxy/endpointslicecache.go).
func ConvertEndpointSlice(o *discoveryv1.EndpointSlice) (out *SliceObject, ok bool) {
	svc := o.Labels[discoveryv1.LabelServiceName]
	if svc == "" {
		return nil, false
	}

	sl := &model.BackendSlice{Name: o.Name, IPv6: o.AddressType == discoveryv1.AddressTypeIPv6, ManagedBy: managedBy(o)}
	out = &SliceObject{
		Service:  model.ServiceName{Namespace: o.Namespace, Name: svc},
		Slice:    sl,
		Headless: keptFromProxies(o),
	}
	if o.AddressType == discoveryv1.AddressTypeFQDN {
		out.Unusable = true
		out.Findings = model.Findings{model.SliceUnused.Findingf("EndpointSlice %s is not used: it holds names "+
			"(addressType FQDN), and connections need addresses", o.Name)}
		return out, true
	}

	var w model.Warnings
	if t, err := time.Parse(time.RFC3339Nano, o.Annotations[corev1.EndpointsLastChangeTriggerTime]); err == nil {
		sl.TriggeredAt = t
	}

	sl.Shares = o.Annotations[SharesAnnotation]
	ports := slicePorts(o.Ports)
	sl.Backends = make([]model.Backend, 0, len(o.Endpoints)*len(ports))
	for i := range o.Endpoints {
		b, addr, ok := endpoint(o, &o.Endpoints[i], sl.IPv6, &w)
		if !ok {
			continue
		}
		for _, p := range ports {
			b.Addr = netip.AddrPortFrom(addr, p.number)
			b.Protocol = p.protocol
			b.PortName = p.name
			sl.Backends = append(sl.Backends, b)
		}
	}

	out.Findings = w.All()
	return out, true
}

// managedBy names who keeps a slice up to date. The copy of an Endpoints object that was made for a selector counts as
// the selector's: when the Service loses its selector, both stay behind.
func managedBy(o *discoveryv1.EndpointSlice) string {
	by := o.Labels[discoveryv1.LabelManagedBy]
	if by == model.MirroringController && o.Labels["endpoints.kubernetes.io/managed-by"] == "endpoint-controller" {
		return model.SelectorController
	}
	return by
}

// keptFromProxies reports whether the author of a slice has kept it from proxies by the label
// service.kubernetes.io/headless. Upstream's controllers set that label too, but do not remove it when a headless
// Service gets a ClusterIP: on their slices it says nothing, because the Service itself says whether it is headless.
func keptFromProxies(o *discoveryv1.EndpointSlice) bool {
	_, headless := o.Labels[corev1.IsHeadlessService]
	by := o.Labels[discoveryv1.LabelManagedBy]
	return headless && by != model.SelectorController && by != model.MirroringController
}

type slicePort struct {
	name     string
	number   uint16
	protocol model.Protocol
}

// slicePorts are the ports with a name and a number. Without any, endpoints are kept with port 0 and no protocol,
// which joins no frontend: a headless Service without ports has its addresses in DNS only.
func slicePorts(all []discoveryv1.EndpointPort) []slicePort {
	out := make([]slicePort, 0, len(all))
	for _, p := range all {
		if p.Name == nil || p.Port == nil {
			continue
		}
		protocol, known := ParseProtocol(ptr.Deref(p.Protocol, corev1.ProtocolTCP))
		if number, ok := model.PortNumber(*p.Port); ok && known {
			out = append(out, slicePort{*p.Name, number, protocol})
		}
	}

	if len(out) == 0 {
		return []slicePort{{}}
	}
	return out
}

// endpoint converts what the backends of all ports of an endpoint share. Only its first address counts: the API
// gives no meaning to others.
func endpoint(o *discoveryv1.EndpointSlice, e *discoveryv1.Endpoint, ipv6 bool, w *model.Warnings) (model.Backend,
	netip.Addr, bool) {
	if len(e.Addresses) == 0 {
		w.Addf("EndpointSlice %s has an endpoint without an address", o.Name)
		return model.Backend{}, netip.Addr{}, false
	}

	addr, ok := parseAddr(e.Addresses[0])
	if !ok || addr.Is6() != ipv6 {
		w.Addf("EndpointSlice %s has an endpoint %q, which is not an %s address", o.Name, e.Addresses[0], o.AddressType)
		return model.Backend{}, netip.Addr{}, false
	}

	b := model.Backend{
		Ready:       ptr.Deref(e.Conditions.Ready, true),
		Serving:     ptr.Deref(e.Conditions.Serving, true),
		Terminating: ptr.Deref(e.Conditions.Terminating, false),
		Hostname:    ptr.Deref(e.Hostname, ""),
		NodeName:    ptr.Deref(e.NodeName, ""),
		Zone:        ptr.Deref(e.Zone, ""),
	}
	if t := e.TargetRef; t != nil && t.Kind == "Pod" {
		b.Pod = t.Namespace + "/" + t.Name
	}

	if h := e.Hints; h != nil {
		b.Hints = new(model.Hints)
		for _, z := range h.ForZones {
			b.Hints.Zones = append(b.Hints.Zones, z.Name)
		}
		for _, n := range h.ForNodes {
			b.Hints.Nodes = append(b.Hints.Nodes, n.Name)
		}
	}
	return b, addr, true
}
