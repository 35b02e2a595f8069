package lan

import (
	"net/netip"
	"slices"
	"time"

	"minato/internal/model"
)

// AddressStatus is an address for which this node is chosen.
type AddressStatus struct {
	Addr     netip.Addr
	Services []model.ServiceName
	Problem  string // why the node does not announce it; empty if it does
	Warning  string // why clients may not reach it all the same
}

// Addresses lists the addresses for which this node is chosen, sorted. Those that it is handing over are left out.
func (s *Speaker) Addresses() (all []AddressStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()

	unlinked := s.checkLinks()
	for a, t := range s.addrs {
		planned := s.plan.Lookup(a)
		if planned == nil || !t.handoverEndsAt.IsZero() {
			continue
		}

		row := AddressStatus{Addr: a, Services: planned.Services}
		homes := s.linksForAddr(a)
		switch {
		case unlinked != nil:
			row.Problem = "node " + s.cfg.Node + " has no link that works: " + unlinked.Error()
		case len(s.activeLinks) == 0:
			continue // the links have not been listed yet
		case len(homes) == 0 || s.downInterface(a) != "":
			row.Problem = s.noLinkMessage(a)
		case t.claimant.reported && time.Since(t.claimant.lastClaimAt) <= claimTTL:
			row.Warning = t.claimant.conflictMessage(a)
		case planned.Interfaces == nil && !model.PrefixesContain(homes[0].Addrs, a):
			row.Warning = s.outsideSubnetMessage(a)
		}
		all = append(all, row)
	}

	slices.SortFunc(all, func(a, b AddressStatus) int { return a.Addr.Compare(b.Addr) })
	return all
}
