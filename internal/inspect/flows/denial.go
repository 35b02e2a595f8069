package flows

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/text/plural"
)

// The states of a Flow that NetworkPolicies deny.
const (
	Denied  = "denied"
	Audited = "audited" // would be denied, but passed because policies are in audit mode
)

// FromDenial converts a NetworkPolicy denial to a Flow. The Flow lacks the client's port and the Service address,
// because the kernel does not record them for denied packets.
func FromDenial(d netpol.Denial, mode netpol.Mode) Flow {
	f := Flow{
		Node:             d.Node,
		Protocol:         d.Protocol.String(),
		Client:           netip.AddrPortFrom(d.From, 0),
		ClientPod:        d.FromPod,
		Backend:          d.To,
		BackendPod:       d.ToPod,
		TranslatedClient: d.From,
		State:            Denied,
		TTLSeconds:       d.TTLSeconds,
		Direction:        string(d.Direction),
		Policies:         d.Policies,
		Packets:          d.Packets,
	}
	if !slices.Contains([]model.Protocol{model.TCP, model.UDP, model.SCTP}, d.Protocol) {
		f.Protocol = "icmp"
	}

	if mode == netpol.Audit {
		f.State = Audited
	}

	f.Reason = f.describeDenial() + "; " + plural.Count(int(d.Packets), "packet")
	return f
}

// describeDenial says in which direction, and by which policies, the flow is denied.
func (f Flow) describeDenial() string {
	verb := "denied"
	if f.State == Audited {
		verb = "would be denied"
	}

	deniedBy := "NetworkPolicy " + strings.Join(plural.Truncate(f.Policies, 3), ", ")
	if len(f.Policies) == 0 {
		deniedBy = "earlier policies, or for a pod that is gone"
	}
	return fmt.Sprintf("%s %s by %s", f.Direction, verb, deniedBy)
}

// ServicePorts finds the Service of a denial, which has only the address after DNAT. An address of several Services
// counts for the first one.
type ServicePorts map[protocolAddr]ServicePort

type protocolAddr struct {
	addr     netip.AddrPort
	protocol string
}

// ServicePort is one port of a Service.
type ServicePort struct {
	Service model.ServiceName
	Port    uint16
}

// NewServicePorts indexes the backends and frontends of all Services, or just of the Service named by only if that is
// set.
func NewServicePorts(s *model.Snapshot, only model.ServiceName) ServicePorts {
	ports := ServicePorts{}
	for svc := range s.Services() {
		if only != (model.ServiceName{}) && svc.Name != only {
			continue
		}

		ports.addBackends(svc)
		// Without DNAT, as for the DNS server of `minato up`, a denial has the frontend's address.
		for _, f := range svc.Frontends {
			ports.add(f.Addr, f.Protocol, ServicePort{Service: svc.Name, Port: f.Addr.Port()})
		}
	}
	return ports
}

func (p ServicePorts) addBackends(svc *model.Service) {
	for _, port := range svc.Ports {
		for b := range svc.Backends(port.Name, port.Protocol) {
			p.add(b.Addr, port.Protocol, ServicePort{Service: svc.Name, Port: port.Port})
		}
	}
}

func (p ServicePorts) add(addr netip.AddrPort, protocol model.Protocol, port ServicePort) {
	key := protocolAddr{addr: addr, protocol: protocol.String()}
	if _, taken := p[key]; !taken {
		p[key] = port
	}
}

// Lookup returns the Service and port to which a denied flow was sent.
func (p ServicePorts) Lookup(denied Flow) (port ServicePort, ok bool) {
	port, ok = p[protocolAddr{addr: denied.Backend, protocol: denied.Protocol}]
	return port, ok
}

// DenialAffectsService reports whether the destination of a denial is a backend or a ClusterIP of the Service.
func DenialAffectsService(d netpol.Denial, s *model.Service) bool {
	for b := range s.AllBackends() {
		if b.Addr == d.To && b.Protocol == d.Protocol {
			return true
		}
	}
	return slices.Contains(s.ClusterIPs, d.To.Addr())
}
