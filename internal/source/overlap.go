package source

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// This file resolves overlaps. An overlap occurs when an externalIP or a load balancer address is also a node's
// address, and its port is also a NodePort. The older Service gets that address and port. If the NodePort loses, it
// still works on all other node addresses.

// nodePortClaim returns the claim that a NodePort with the same port, protocol and IP family would have.
func (c claim) nodePortClaim() claim {
	unspecified := netip.IPv4Unspecified()
	if c.addr.Addr().Is6() {
		unspecified = netip.IPv6Unspecified()
	}
	return claim{netip.AddrPortFrom(unspecified, c.addr.Port()), c.protocol}
}

// updateOverlaps rechecks the overlaps of a frontend. It is called when the frontend is added or removed, and when a
// node gains or loses the frontend's address.
func (j *joiner) updateOverlaps(f model.Frontend) {
	switch f.Kind {
	case model.ExternalIP, model.LoadBalancer:
		j.updateOverlap(claim{f.Addr, f.Protocol})
	case model.NodePort:
		for c := range j.machines.overlapCandidates(f) {
			j.updateOverlap(c)
		}
	}
}

// overlapCandidates yields a claim on the NodePort's port for each node address that some Service uses as an external
// address. Usually there are no such addresses.
func (m *machineIndex) overlapCandidates(nodePort model.Frontend) iter.Seq[claim] {
	return func(yield func(claim) bool) {
		for addr := range m.overlapAddrs {
			if addr.Is6() != nodePort.Addr.Addr().Is6() {
				continue
			}

			c := claim{netip.AddrPortFrom(addr, nodePort.Addr.Port()), nodePort.Protocol}
			if !yield(c) {
				return
			}
		}
	}
}

// updateOverlap records whether c is also a NodePort on a node's address, and adds the Services involved to
// dirtyServices.
func (j *joiner) updateOverlap(c claim) {
	claims := &j.claims
	addrHolder := claims.holders[c]
	nodePortHolder := claims.holders[c.nodePortClaim()]

	_, wasOverlap := claims.overlaps[c]
	// Two Services compete only if the address belongs to a node that serves NodePorts on it.
	isOverlap := addrHolder != nil && nodePortHolder != nil && j.machines.nodePortAddrs[c.addr.Addr()] > 0
	if !isOverlap && !wasOverlap {
		return
	}

	if isOverlap {
		claims.overlaps[c] = struct{}{}
	} else {
		delete(claims.overlaps, c)
	}

	claims.conflictsChanged = true
	for _, rec := range []*serviceRecord{addrHolder, nodePortHolder} {
		if rec != nil {
			claims.dirtyServices[rec] = struct{}{}
		}
	}
}

// isOverlap reports whether c competes with a NodePort. That is not so if the cluster has reserved either of them.
func (t *claimTable) isOverlap(c claim) bool {
	_, overlaps := t.overlaps[c]
	return overlaps && t.systemOwner(c) == "" && t.systemOwner(c.nodePortClaim()) == ""
}

// losesToNodePort reports whether c overlaps the NodePort of an older Service.
func (t *claimTable) losesToNodePort(c claim) bool {
	if !t.isOverlap(c) {
		return false
	}

	addrHolder := t.holders[c].object
	nodePortHolder := t.holders[c.nodePortClaim()].object
	return nodePortHolder.CompareAge(&addrHolder.Service) < 0
}

// shadowingFrontends returns the node addresses at which a NodePort in held does not apply, because an externalIP or a
// load balancer address with the same port takes precedence. The result is sorted.
func (j *joiner) shadowingFrontends(held []model.Frontend) []model.Frontend {
	var shadowing []model.Frontend
	for _, f := range held {
		if f.Kind != model.NodePort {
			continue
		}
		for c := range j.machines.overlapCandidates(f) {
			if j.claims.isOverlap(c) && !j.claims.losesToNodePort(c) {
				shadowing = append(shadowing, model.Frontend{Addr: c.addr, Protocol: c.protocol})
			}
		}
	}

	slices.SortFunc(shadowing, func(a, b model.Frontend) int {
		return cmp.Or(a.Addr.Compare(b.Addr), cmp.Compare(a.Protocol, b.Protocol))
	})
	return shadowing
}

// overlapConflicts returns one Conflict for each Service that loses an overlap.
func (t *claimTable) overlapConflicts() []model.Conflict {
	var conflicts []model.Conflict
	for c := range t.overlaps {
		if !t.isOverlap(c) {
			continue
		}

		addrHolder := t.holders[c]
		nodePortHolder := t.holders[c.nodePortClaim()]
		winner := addrHolder
		losers := []*serviceRecord{nodePortHolder}
		// If the NodePort's Service is older than the address's holder, all Services that want the address lose.
		if t.losesToNodePort(c) {
			winner = nodePortHolder
			losers = append([]*serviceRecord{addrHolder}, t.contenders[c]...)
		}

		for _, loser := range losers {
			if loser == winner {
				// One Service can have both the address and the NodePort, which is no conflict.
				continue
			}
			conflict := model.Conflict{Addr: c.addr, Protocol: c.protocol, Winner: winner.name, Loser: loser.name}
			conflicts = append(conflicts, conflict)
		}
	}
	return conflicts
}
