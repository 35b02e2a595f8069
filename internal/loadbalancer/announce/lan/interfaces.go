package lan

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// sourceAddr returns the address from which the link sends in the IP family of own, the node's address. It is invalid if
// the link does not speak that family. ARP needs no address, so it also works on a VLAN without one.
func (l Link) sourceAddr(own netip.Addr) (from netip.Addr) {
	if !own.Is6() || l.HasAddr(own) {
		return own
	}
	for _, p := range l.Addrs {
		if a := p.Addr(); a.Is6() && (!from.IsValid() || a.IsLinkLocalUnicast()) {
			from = a
		}
	}
	return from
}

func (s *Speaker) nodeAddrs() []netip.Addr {
	return append([]netip.Addr{s.cfg.Addr}, s.cfg.ExtraAddrs...)
}

// allowedInterfaces returns the links to which L2Advertisements limit an address; nil: all. The caller holds the mutex.
func (s *Speaker) allowedInterfaces(a netip.Addr) []string {
	if planned := s.plan.Lookup(a); planned != nil {
		return planned.Interfaces
	}
	return nil
}

// linksForAddr returns the links on which an address is announced: those that its L2Advertisements name, or else those in
// whose network it is, or else all. The caller holds the mutex.
func (s *Speaker) linksForAddr(a netip.Addr) []*activeLink {
	where := func(is func(*activeLink) bool) []*activeLink {
		return slices.DeleteFunc(slices.Clone(s.activeLinks), func(p *activeLink) bool { return !is(p) })
	}
	if names := s.allowedInterfaces(a); names != nil {
		return where(func(p *activeLink) bool { return slices.Contains(names, p.Name) })
	}

	// Of two links in one network, such as a cable and Wi-Fi, the cluster uses the one with the node's address.
	if own := where(func(p *activeLink) bool {
		return model.PrefixesContain(p.Addrs, a) && p.HasAddr(s.cfg.Addr)
	}); len(own) > 0 {
		return own
	}

	if inside := where(func(p *activeLink) bool { return model.PrefixesContain(p.Addrs, a) }); len(inside) > 0 {
		return inside
	}
	return s.activeLinks
}

// shouldAnswerOn reports whether a request that has arrived on a link is answered there. Like MetalLB, a Speaker answers on
// all links that L2Advertisements allow. But two links may share a switch, and a machine in the network of an address
// should get one answer, from the link that is in this network.
func (s *Speaker) shouldAnswerOn(p *activeLink, m Message) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	homes := s.linksForAddr(m.Addr)
	return slices.Contains(homes, p) || (s.allowedInterfaces(m.Addr) == nil && m.From.IsGlobalUnicast() &&
		!slices.ContainsFunc(homes, func(home *activeLink) bool { return model.PrefixesContain(home.Addrs, m.From) }))
}

// selectLinksAndWarn returns the links on which an address is announced, and reports once if it has none, or is in the network of
// none. The caller holds the mutex.
func (s *Speaker) selectLinksAndWarn(a netip.Addr, t *addrState) []*activeLink {
	homes := s.linksForAddr(a)
	planned := s.plan.Lookup(a)
	if planned == nil || len(s.activeLinks) == 0 {
		return homes
	}

	misplaced := len(homes) == 0
	outside := planned.Interfaces == nil && !model.PrefixesContain(homes[0].Addrs, a) && s.downInterface(a) == ""
	if misplaced && !t.hasNoLink {
		text := s.noLinkMessage(a)
		s.cfg.Log.Warn("a load balancer address is not announced", "address", a, "reason", text)
		s.cfg.OnMissingInterface(planned.Services, text)
	}

	if outside && !t.outsideSubnets {
		s.cfg.OnOutsideSubnet(planned.Services, s.outsideSubnetMessage(a))
	}

	t.hasNoLink, t.outsideSubnets = misplaced, outside
	return homes
}

// NoInterfaceReason says why an address for which this node is chosen is announced on no link; empty if it is on one.
func (s *Speaker) NoInterfaceReason(a netip.Addr) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.addrs[a]; t == nil || (!t.hasNoLink && s.downInterface(a) == "") {
		return ""
	}
	return s.noLinkMessage(a)
}

// downInterface returns the link that an address needs, if it is down. The caller holds the mutex.
func (s *Speaker) downInterface(a netip.Addr) string {
	return s.linkStates.DownInterface(a, s.allowedInterfaces(a))
}

func (s *Speaker) noLinkMessage(a netip.Addr) string {
	if link := s.downInterface(a); link != "" {
		return fmt.Sprintf("node %s is chosen to announce %s, but its link %s has no carrier; check the cable. The address "+
			"moves only if another node can serve it, and all agents are up to date and send heartbeats", s.cfg.Node, a, link)
	}
	var names []string
	for _, p := range s.activeLinks {
		names = append(names, p.Name)
	}
	return fmt.Sprintf("node %s is chosen to announce %s, but its L2Advertisement allows only the interfaces %s, and "+
		"the node can announce only on %s; add one of these, or select other nodes", s.cfg.Node, a,
		strings.Join(s.allowedInterfaces(a), ", "), strings.Join(names, ", "))
}

func (s *Speaker) outsideSubnetMessage(a netip.Addr) string {
	return fmt.Sprintf("%s is in the network of no link of node %s, which announces it, so machines on the LAN may not "+
		"reach it; change its pool, select other nodes in the L2Advertisement, or route it to a node", a, s.cfg.Node)
}
