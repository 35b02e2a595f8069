package lan

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// sourceAddr returns the source address for announcements on the interface. For IPv4 this is always nodeAddr, because
// ARP also works on an interface without an address. For IPv6 it is one of the interface's addresses, preferably
// nodeAddr and then a link-local one, or zero if there is none.
func (l Link) sourceAddr(nodeAddr netip.Addr) netip.Addr {
	if !nodeAddr.Is6() || l.HasAddr(nodeAddr) {
		return nodeAddr
	}

	var source netip.Addr
	for _, prefix := range l.Addrs {
		addr := prefix.Addr()
		if addr.Is6() && (!source.IsValid() || addr.IsLinkLocalUnicast()) {
			source = addr
		}
	}
	return source
}

func (s *Speaker) nodeAddrs() []netip.Addr {
	return append([]netip.Addr{s.cfg.Addr}, s.cfg.ExtraAddrs...)
}

// allowedInterfaces returns the names of the interfaces to which the L2Advertisements restrict an address, or nil if
// all are allowed. The caller must hold s.mu.
func (s *Speaker) allowedInterfaces(addr netip.Addr) []string {
	if c := s.contests[addr]; c != nil {
		return c.interfaces // the plan has those of the announcing node, which may be another
	}
	if planned := s.plan.Lookup(addr); planned != nil {
		return planned.Interfaces
	}
	return nil
}

// linksForAddr returns the interfaces on which an address is announced. If the L2Advertisements name interfaces, those
// are used. Otherwise it returns the interfaces whose subnet contains the address, or all if there are none. The caller
// must hold s.mu.
func (s *Speaker) linksForAddr(addr netip.Addr) []*activeLink {
	if names := s.allowedInterfaces(addr); names != nil {
		return s.filterLinks(func(link *activeLink) bool { return slices.Contains(names, link.Name) })
	}

	// If two interfaces are in the same subnet, such as Ethernet and Wi-Fi, prefer the one with the node's address.
	primary := s.filterLinks(func(link *activeLink) bool {
		return model.PrefixesContain(link.Addrs, addr) && link.HasAddr(s.cfg.Addr)
	})
	if len(primary) > 0 {
		return primary
	}

	inSubnet := s.filterLinks(func(link *activeLink) bool { return model.PrefixesContain(link.Addrs, addr) })
	if len(inSubnet) > 0 {
		return inSubnet
	}
	return s.activeLinks
}

// filterLinks returns the active links for which keep returns true. The caller must hold s.mu.
func (s *Speaker) filterLinks(keep func(*activeLink) bool) []*activeLink {
	return slices.DeleteFunc(slices.Clone(s.activeLinks), func(link *activeLink) bool { return !keep(link) })
}

// shouldAnswerOn reports whether a request is answered on the interface where it arrived. Like MetalLB, the Speaker
// normally answers on all interfaces that the L2Advertisements allow.
func (s *Speaker) shouldAnswerOn(link *activeLink, request Message) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	// The address's next node may be asking whether it is free.
	if request.From.IsUnspecified() && !s.holds(request.Addr) {
		return false
	}

	announcing := s.linksForAddr(request.Addr)
	if slices.Contains(announcing, link) {
		return true
	}
	// This interface does not announce the address. It must not answer if the L2Advertisements name specific interfaces,
	// or if the request is a probe or comes from a link-local address.
	if s.allowedInterfaces(request.Addr) != nil || !request.From.IsGlobalUnicast() {
		return false
	}

	// Two interfaces may be connected to the same switch, and both receive the request. To avoid two answers, stay silent
	// if the sender is in the subnet of an announcing interface.
	hasSenderInSubnet := func(other *activeLink) bool { return model.PrefixesContain(other.Addrs, request.From) }
	return !slices.ContainsFunc(announcing, hasSenderInSubnet)
}

// selectLinksAndWarn returns the interfaces on which an address is announced. It warns once if there is none, or if the
// address is outside all their subnets. The caller must hold s.mu.
func (s *Speaker) selectLinksAndWarn(addr netip.Addr, state *addrState) []*activeLink {
	links := s.linksForAddr(addr)
	planned := s.plan.Lookup(addr)
	if planned == nil || len(s.activeLinks) == 0 {
		return links
	}

	// Without named interfaces, linksForAddr returns at least one link. If the first link's subnet lacks the address, so
	// do all other subnets.
	hasNoLink := len(links) == 0
	outsideSubnets := planned.Interfaces == nil &&
		!model.PrefixesContain(links[0].Addrs, addr) &&
		s.downInterface(addr) == ""

	if hasNoLink && !state.hasNoLink {
		text := s.noLinkMessage(addr)
		s.cfg.Log.Warn("a load balancer address is not announced", "address", addr, "reason", text)
		s.cfg.OnMissingInterface(planned.Services, text)
	}
	if outsideSubnets && !state.isOutsideSubnets {
		s.cfg.OnOutsideSubnet(planned.Services, s.outsideSubnetMessage(addr))
	}

	state.hasNoLink = hasNoLink
	state.isOutsideSubnets = outsideSubnets
	return links
}

// NoInterfaceReason explains why this node has no interface to announce an address for which it is elected. It returns
// "" if it has one, or if the node is not elected.
func (s *Speaker) NoInterfaceReason(addr netip.Addr) string {
	s.mu.Lock()
	defer s.mu.Unlock()

	state := s.addrs[addr]
	if state == nil || (!state.hasNoLink && s.downInterface(addr) == "") {
		return ""
	}
	return s.noLinkMessage(addr)
}

// downInterface returns the name of the interface that should announce addr, if that interface is down. Otherwise it
// returns "". The caller must hold s.mu.
func (s *Speaker) downInterface(addr netip.Addr) string {
	return s.linkStates.DownInterface(addr, s.allowedInterfaces(addr))
}

// noLinkMessage tells the user why no interface can announce an address. The caller must hold s.mu.
func (s *Speaker) noLinkMessage(addr netip.Addr) string {
	if down := s.downInterface(addr); down != "" {
		return fmt.Sprintf("node %s is chosen to announce %s, but its link %s has no carrier; check the cable. The address "+
			"moves only if another node can serve it, and all agents send heartbeats",
			s.cfg.Node, addr, down)
	}

	var available []string
	for _, link := range s.activeLinks {
		available = append(available, link.Name)
	}
	return fmt.Sprintf("node %s is chosen to announce %s, but its L2Advertisement allows only the interfaces %s, and "+
		"the node can announce only on %s; add one of these, or select other nodes",
		s.cfg.Node, addr, strings.Join(s.allowedInterfaces(addr), ", "), strings.Join(available, ", "))
}

func (s *Speaker) outsideSubnetMessage(addr netip.Addr) string {
	return fmt.Sprintf("%s is in the network of no link of node %s, which announces it, so machines on the LAN may not "+
		"reach it; change its pool, select other nodes in the L2Advertisement, or route it to a node", addr, s.cfg.Node)
}
