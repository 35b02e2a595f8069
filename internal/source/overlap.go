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

// atAllNodes returns the claim of the NodePort that has the same port.
func (k claim) atAllNodes() claim {
	all := netip.IPv4Unspecified()
	if k.addr.Addr().Is6() {
		all = netip.IPv6Unspecified()
	}
	return claim{netip.AddrPortFrom(all, k.addr.Port()), k.protocol}
}

// updateOverlaps follows a frontend that has come or gone, or whose address a node has gained or lost.
func (w *world) updateOverlaps(f model.Frontend) {
	switch f.Kind {
	case model.ExternalIP, model.LoadBalancer:
		w.updateOverlap(claim{f.Addr, f.Protocol})
	case model.NodePort:
		for k := range w.machines.claimsBeside(f) {
			w.updateOverlap(k)
		}
	}
}

// claimsBeside returns the claims that may overlap a NodePort. Usually there are none.
func (m *machines) claimsBeside(nodePort model.Frontend) iter.Seq[claim] {
	return func(yield func(claim) bool) {
		for addr := range m.claimed {
			k := claim{netip.AddrPortFrom(addr, nodePort.Addr.Port()), nodePort.Protocol}
			if addr.Is6() == nodePort.Addr.Addr().Is6() && !yield(k) {
				return
			}
		}
	}
}

func (w *world) updateOverlap(k claim) {
	c := &w.claims
	exact, nodePort := c.holder[k], c.holder[k.atAllNodes()]
	_, overlapped := c.overlaps[k]
	overlaps := exact != nil && nodePort != nil && w.machines.nodePorts[k.addr.Addr()] > 0
	if !overlaps && !overlapped {
		return
	}

	delete(c.overlaps, k)
	if overlaps {
		c.overlaps[k] = struct{}{}
	}

	c.contested = true
	for _, r := range []*record{exact, nodePort} {
		if r != nil {
			c.touched[r] = struct{}{}
		}
	}
}

// isOverlap reports whether a claim and a NodePort want the same address, and the cluster itself uses neither.
func (c *claims) isOverlap(k claim) bool {
	_, overlaps := c.overlaps[k]
	return overlaps && c.owner(k) == "" && c.owner(k.atAllNodes()) == ""
}

// losesToNodePort reports whether the NodePort of an older Service has the address of a claim.
func (c *claims) losesToNodePort(k claim) bool {
	if !c.isOverlap(k) {
		return false
	}
	exact, nodePort := c.holder[k].object, c.holder[k.atAllNodes()].object
	return nodePort.CompareAge(&exact.Service) < 0
}

// shadowed returns the value of model.Service.Shadowed for the frontends that a Service holds.
func (w *world) shadowed(held []model.Frontend) (all []model.Frontend) {
	for _, f := range held {
		if f.Kind != model.NodePort {
			continue
		}
		for k := range w.machines.claimsBeside(f) {
			if w.claims.isOverlap(k) && !w.claims.losesToNodePort(k) {
				all = append(all, model.Frontend{Addr: k.addr, Protocol: k.protocol})
			}
		}
	}

	slices.SortFunc(all, func(a, b model.Frontend) int {
		return cmp.Or(a.Addr.Compare(b.Addr), cmp.Compare(a.Protocol, b.Protocol))
	})
	return all
}

func (c *claims) overlapConflicts() (all []model.Conflict) {
	for k := range c.overlaps {
		if !c.isOverlap(k) {
			continue
		}

		winner, losers := c.holder[k], []*record{c.holder[k.atAllNodes()]}
		if c.losesToNodePort(k) {
			winner, losers = losers[0], append([]*record{winner}, c.rivals[k]...)
		}
		for _, loser := range losers {
			if loser != winner {
				all = append(all, model.Conflict{Addr: k.addr, Protocol: k.protocol, Winner: winner.name, Loser: loser.name})
			}
		}
	}
	return all
}
