package policy

import (
	"iter"
	"net/netip"
	"slices"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// Elements yields all elements that the kernel should hold once the last step is applied.
func (p *Plan) Elements() iter.Seq[Element] {
	return func(yield func(Element) bool) {
		for _, l := range p.subjects.grants.portLists {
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
			if !yield(a.peerElement()) {
				return
			}
			if a.hasPodElement && !yield(a.podElement()) {
				return
			}
		}
	}
}

// HasPod reports whether addr belongs to a pod in the plan.
func (p *Plan) HasPod(addr netip.Addr) bool {
	a := p.peers.lookupAddr(addr)
	return a != nil && a.hasPodElement
}

// Allows reports whether a pod's policies allow a connection with peer in direction d. It returns false for an unknown
// pod.
func (p *Plan) Allows(d netpol.Direction, pod, peer netip.Addr, protocol model.Protocol, port uint16) bool {
	if !p.HasPod(pod) {
		return false
	}

	s := p.peers.lookupAddr(pod).subjects.forDirection(d)
	// Everything is allowed if no policy isolates the pod, or if the pod connects to itself.
	if s == nil || pod == peer {
		return true
	}

	// As in the kernel, find the peer's class by longest prefix match. If that class has no ports of its own, use the
	// ports that are open to all peers.
	grant := s.grants[nil]
	for bits := peer.BitLen(); bits >= 0; bits -= PrefixStride {
		prefix := netip.PrefixFrom(peer, bits).Masked()
		if match := p.peers.addresses[prefix]; match != nil {
			if classGrant := s.grants[match.class]; classGrant != nil {
				grant = classGrant
			}
			break
		}
	}
	return grant != nil && grant.ports.contains(portKey(protocol, port))
}

// IsolatingPolicies returns the policies that isolate a pod, as NAMESPACE/NAME.
func (p *Plan) IsolatingPolicies(d netpol.Direction, pod netip.Addr) (names []string) {
	a := p.peers.lookupAddr(pod)
	if a == nil {
		return nil
	}
	s := a.subjects.forDirection(d)
	if s == nil {
		return nil
	}

	// Outside of Update, a subject has exactly one rule set.
	for _, pol := range s.ruleSets[0].policies {
		names = append(names, pol.Namespace+"/"+pol.Name)
	}
	slices.Sort(names)
	return names
}
