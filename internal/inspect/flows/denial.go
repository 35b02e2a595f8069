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

	verb := "denied"
	if mode == netpol.Audit {
		f.State = Audited
		verb = "would be denied"
	}

	deniedBy := "NetworkPolicy " + strings.Join(plural.Truncate(d.Policies, 3), ", ")
	if len(d.Policies) == 0 {
		deniedBy = "earlier policies, or for a pod that is gone"
	}

	f.Reason = fmt.Sprintf("%s %s by %s; %s", d.Direction, verb, deniedBy, plural.Count(int(d.Packets), "packet"))
	return f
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
