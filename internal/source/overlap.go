package source

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// This file settles a NodePort against an externalIP or a load balancer address that is a node's own, at the same port.
// The older Service gets that address and port. A younger NodePort keeps all other addresses of all nodes.

// nodePortClaim returns the claim of the NodePort that has the same port.
func (c claim) nodePortClaim() claim {
	all := netip.IPv4Unspecified()
	if c.addr.Addr().Is6() {
		all = netip.IPv6Unspecified()
	}
	return claim{netip.AddrPortFrom(all, c.addr.Port()), c.protocol}
}

// updateOverlaps follows a frontend that has come or gone, or whose address a node has gained or lost.
func (j *joiner) updateOverlaps(f model.Frontend) {
	switch f.Kind {
	case model.ExternalIP, model.LoadBalancer:
		j.updateOverlap(claim{f.Addr, f.Protocol})
	case model.NodePort:
		for k := range j.machines.overlapCandidates(f) {
			j.updateOverlap(k)
		}
	}
}

// overlapCandidates returns the claims that may overlap a NodePort. Usually there are none.
func (m *machineIndex) overlapCandidates(nodePort model.Frontend) iter.Seq[claim] {
	return func(yield func(claim) bool) {
		for addr := range m.overlapAddrs {
			k := claim{netip.AddrPortFrom(addr, nodePort.Addr.Port()), nodePort.Protocol}
			if addr.Is6() == nodePort.Addr.Addr().Is6() && !yield(k) {
				return
			}
		}
	}
}

func (j *joiner) updateOverlap(k claim) {
	c := &j.claims
	exact, nodePort := c.holders[k], c.holders[k.nodePortClaim()]
	_, overlapped := c.overlaps[k]
	overlaps := exact != nil && nodePort != nil && j.machines.nodePortAddrs[k.addr.Addr()] > 0
	if !overlaps && !overlapped {
		return
	}

	delete(c.overlaps, k)
	if overlaps {
		c.overlaps[k] = struct{}{}
	}

	c.conflictsChanged = true
	for _, r := range []*serviceRecord{exact, nodePort} {
		if r != nil {
			c.dirtyServices[r] = struct{}{}
		}
	}
}

// isOverlap reports whether a claim and a NodePort want the same address, and the cluster itself uses neither.
func (t *claimTable) isOverlap(k claim) bool {
	_, overlaps := t.overlaps[k]
	return overlaps && t.systemOwner(k) == "" && t.systemOwner(k.nodePortClaim()) == ""
}

// losesToNodePort reports whether the NodePort of an older Service has the address of a claim.
func (t *claimTable) losesToNodePort(k claim) bool {
	if !t.isOverlap(k) {
		return false
	}
	exact, nodePort := t.holders[k].object, t.holders[k.nodePortClaim()].object
	return nodePort.CompareAge(&exact.Service) < 0
}

// shadowingFrontends returns the value of model.Service.Shadowed for the frontends that a Service holds.
func (j *joiner) shadowingFrontends(held []model.Frontend) (shadowing []model.Frontend) {
	for _, f := range held {
		if f.Kind != model.NodePort {
			continue
		}
		for k := range j.machines.overlapCandidates(f) {
			if j.claims.isOverlap(k) && !j.claims.losesToNodePort(k) {
				shadowing = append(shadowing, model.Frontend{Addr: k.addr, Protocol: k.protocol})
			}
		}
	}

	slices.SortFunc(shadowing, func(a, b model.Frontend) int {
		return cmp.Or(a.Addr.Compare(b.Addr), cmp.Compare(a.Protocol, b.Protocol))
	})
	return shadowing
}

func (t *claimTable) overlapConflicts() (conflicts []model.Conflict) {
	for k := range t.overlaps {
		if !t.isOverlap(k) {
			continue
		}

		winner, losers := t.holders[k], []*serviceRecord{t.holders[k.nodePortClaim()]}
		if t.losesToNodePort(k) {
			winner, losers = losers[0], append([]*serviceRecord{winner}, t.contenders[k]...)
		}
		for _, loser := range losers {
			if loser != winner {
				conflicts = append(conflicts, model.Conflict{Addr: k.addr, Protocol: k.protocol, Winner: winner.name, Loser: loser.name})
			}
		}
	}
	return conflicts
}
