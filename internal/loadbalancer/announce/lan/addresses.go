package lan

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// AddressStatus describes an address that this node is elected to announce.
type AddressStatus struct {
	Addr     netip.Addr
	Services []model.ServiceName
	Problem  string // why the node does not announce the address; empty if it does
	Warning  string // why clients may not reach the address although it is announced
}

// Addresses returns the status of every address that this node is elected to announce, sorted by address. Addresses
// that are being handed over to another node are omitted.
func (s *Speaker) Addresses() []AddressStatus {
	s.mu.Lock()
	defer s.mu.Unlock()

	linksErr := s.checkLinks()
	var statuses []AddressStatus
	for addr, state := range s.addrs {
		planned := s.plan.Lookup(addr)
		if planned == nil || state.isHandingOver() {
			continue
		}

		status := AddressStatus{Addr: addr, Services: planned.Services}
		links := s.linksForAddr(addr)
		switch {
		case linksErr != nil:
			status.Problem = "node " + s.cfg.Node + " has no link that works: " + linksErr.Error()
		case len(s.activeLinks) == 0:
			continue // the interfaces have not been listed yet
		case len(links) == 0 || s.downInterface(addr) != "":
			status.Problem = s.noLinkMessage(addr)
		case state.claimant.isActiveConflict():
			status.Warning = state.claimant.conflictMessage(addr)
		case planned.Interfaces == nil && !model.PrefixesContain(links[0].Addrs, addr):
			// linksForAddr prefers an interface whose subnet contains the address, so no interface has such a subnet.
			status.Warning = s.outsideSubnetMessage(addr)
		}
		statuses = append(statuses, status)
	}

	slices.SortFunc(statuses, func(a, b AddressStatus) int { return a.Addr.Compare(b.Addr) })
	return statuses
}
