package lan

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// source returns the address from which the link sends in the IP family of own, the node's address. It is invalid if
// the link does not speak that family. ARP needs no address, so it also works on a VLAN without one.
func (l Link) source(own netip.Addr) (from netip.Addr) {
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

func (s *Speaker) own() []netip.Addr { return append([]netip.Addr{s.cfg.Addr}, s.cfg.ExtraAddrs...) }

// interfaces returns the links to which L2Advertisements limit an address; nil: all. The caller holds the mutex.
func (s *Speaker) interfaces(a netip.Addr) []string {
	if planned := s.plan.Lookup(a); planned != nil {
		return planned.Interfaces
	}
	return nil
}

// homes returns the links on which an address is announced: those that its L2Advertisements name, or else those in
// whose network it is, or else all. The caller holds the mutex.
func (s *Speaker) homes(a netip.Addr) []*port {
	where := func(is func(*port) bool) []*port {
		return slices.DeleteFunc(slices.Clone(s.ports), func(p *port) bool { return !is(p) })
	}
	if names := s.interfaces(a); names != nil {
		return where(func(p *port) bool { return slices.Contains(names, p.Name) })
	}

	// Of two links in one network, such as a cable and Wi-Fi, the cluster uses the one with the node's address.
	if own := where(func(p *port) bool {
		return model.PrefixesContain(p.Addrs, a) && p.HasAddr(s.cfg.Addr)
	}); len(own) > 0 {
		return own
	}

	if inside := where(func(p *port) bool { return model.PrefixesContain(p.Addrs, a) }); len(inside) > 0 {
		return inside
	}
	return s.ports
}

// answersAt reports whether a request that has arrived on a link is answered there. Like MetalLB, a Speaker answers on
// all links that L2Advertisements allow. But two links may share a switch, and a machine in the network of an address
// should get one answer, from the link that is in this network.
func (s *Speaker) answersAt(p *port, m Message) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	homes := s.homes(m.Addr)
	return slices.Contains(homes, p) || (s.interfaces(m.Addr) == nil && m.From.IsGlobalUnicast() &&
		!slices.ContainsFunc(homes, func(home *port) bool { return model.PrefixesContain(home.Addrs, m.From) }))
}

// place returns the links on which an address is announced, and reports once if it has none, or is in the network of
// none. The caller holds the mutex.
func (s *Speaker) place(a netip.Addr, t *announced) []*port {
	homes := s.homes(a)
	planned := s.plan.Lookup(a)
	if planned == nil || len(s.ports) == 0 {
		return homes
	}

	misplaced := len(homes) == 0
	outside := planned.Interfaces == nil && !model.PrefixesContain(homes[0].Addrs, a) && s.unplugged(a) == ""
	if misplaced && !t.misplaced {
		text := s.misplacement(a)
		s.cfg.Log.Warn("a load balancer address is not announced", "address", a, "reason", text)
		s.cfg.OnMissingInterface(planned.Services, text)
	}

	if outside && !t.outside {
		s.cfg.OnOutsideSubnet(planned.Services, s.outsideText(a))
	}

	t.misplaced, t.outside = misplaced, outside
	return homes
}

// NoInterfaceReason says why an address for which this node is chosen is announced on no link; empty if it is on one.
func (s *Speaker) NoInterfaceReason(a netip.Addr) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.addrs[a]; t == nil || (!t.misplaced && s.unplugged(a) == "") {
		return ""
	}
	return s.misplacement(a)
}

// unplugged returns the link that an address needs, if it is down. The caller holds the mutex.
func (s *Speaker) unplugged(a netip.Addr) string { return s.links.DownInterface(a, s.interfaces(a)) }

func (s *Speaker) misplacement(a netip.Addr) string {
	if link := s.unplugged(a); link != "" {
		return fmt.Sprintf("node %s is chosen to announce %s, but its link %s has no carrier; check the cable. The address "+
			"moves only if another node can serve it, and all agents are up to date and send heartbeats", s.cfg.Node, a, link)
	}
	var names []string
	for _, p := range s.ports {
		names = append(names, p.Name)
	}
	return fmt.Sprintf("node %s is chosen to announce %s, but its L2Advertisement allows only the interfaces %s, and "+
		"the node can announce only on %s; add one of these, or select other nodes", s.cfg.Node, a,
		strings.Join(s.interfaces(a), ", "), strings.Join(names, ", "))
}

func (s *Speaker) outsideText(a netip.Addr) string {
	return fmt.Sprintf("%s is in the network of no link of node %s, which announces it, so machines on the LAN may not "+
		"reach it; change its pool, select other nodes in the L2Advertisement, or route it to a node", a, s.cfg.Node)
}
