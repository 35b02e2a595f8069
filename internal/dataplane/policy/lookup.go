package policy

import (
	"iter"
	"net/netip"
	"slices"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// Elements yields all elements that the kernel has after the last step.
func (p *Plan) Elements() iter.Seq[Element] {
	return func(yield func(Element) bool) {
		for _, l := range p.subjects.grants.lists {
			for e := range l.ports.elements(l.id) {
				if !yield(e) {
					return
				}
			}
		}

		for _, s := range p.subjects.byKey {
			for c, l := range s.grants {
				if !yield(grantElement(s, c, l)) {
					return
				}
			}
		}

		for _, a := range p.peers.addresses {
			if !yield(a.peerElement()) || (a.isPod && !yield(a.podElement())) {
				return
			}
		}
	}
}

// HasPod reports whether a pod has an address.
func (p *Plan) HasPod(addr netip.Addr) bool {
	a := p.peers.lookupAddr(addr)
	return a != nil && a.isPod
}

// Allows reports whether the policies of a pod let it have a connection with a peer. An unknown pod may have none.
func (p *Plan) Allows(d netpol.Direction, pod, peer netip.Addr, protocol model.Protocol, port uint16) bool {
	if !p.HasPod(pod) {
		return false
	}

	s := p.peers.lookupAddr(pod).subjects.forDirection(d)
	if s == nil || pod == peer {
		return true
	}

	ports := s.grants[nil]
	for bits := peer.BitLen(); bits >= 0; bits -= PrefixStride {
		if other := p.peers.addresses[netip.PrefixFrom(peer, bits).Masked()]; other != nil {
			if classPorts := s.grants[other.class]; classPorts != nil {
				ports = classPorts
			}
			break
		}
	}
	return ports != nil && ports.ports.contains(portKey(protocol, port))
}

// IsolatingPolicies returns the policies that isolate a pod, as NAMESPACE/NAME.
func (p *Plan) IsolatingPolicies(d netpol.Direction, pod netip.Addr) (names []string) {
	if a := p.peers.lookupAddr(pod); a != nil && a.subjects.forDirection(d) != nil {
		for _, pol := range a.subjects.forDirection(d).ruleSets[0].policies {
			names = append(names, pol.Namespace+"/"+pol.Name)
		}
	}
	slices.Sort(names)
	return names
}
