//go:build linux

package nodes

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// AddrPreference says where a Host node was so far, in one IP family. The zero value is that of a first start.
type AddrPreference struct {
	Addr              netip.Addr
	Interface         string         // on which Addr was; empty if unknown
	Pinned            bool           // the user has chosen Addr, so no other address will do
	PreviousAddrs     []netip.Prefix // addresses that the node has left, the newest first
	LoadBalancerAddrs []netip.Addr   // some addresses for load balancers, whose network is the one to serve
}

// machineView is what the machine has in one IP family.
type machineView struct {
	networks []MachineNetwork
	ways     []defaultRoute
	cards    []string // links that lead to other machines, with or without an address
}

// choose returns the network of the node. The node stays on its link, and waits while that has no address: any other
// link leads to other machines than those that use the Services.
func (m machineView) choose(p AddrPreference, family string) (MachineNetwork, error) {
	kept, has := first(m.networks, func(n MachineNetwork) bool { return n.Addr.Addr() == p.Addr })
	if p.Pinned {
		if !has {
			return kept, fmt.Errorf("%w: this machine does not have the address %s on an Ethernet or wireless link; "+
				"restore it, or choose another one with `minato up --node NAME[=ADDRESS]`", ErrNoNetwork, p.Addr)
		}
		return kept, nil
	}

	serves := func(n MachineNetwork) bool { return slices.ContainsFunc(p.LoadBalancerAddrs, n.Addr.Contains) }
	lan := where(m.networks, func(n MachineNetwork) bool {
		return !n.spare && (!n.IsVirtual || n.Interface == p.Interface || (n.Addr.Addr() == p.Addr && serves(n)))
	})

	served := where(lan, serves)
	if len(served) > 0 && p.Addr.IsValid() {
		lan = served
	}

	for _, a := range append(addrsOf(p.PreviousAddrs), p.Addr) {
		if n, ok := first(lan, func(n MachineNetwork) bool { return n.Addr.Addr() == a }); ok {
			return n, nil
		}
	}

	near := where(lan, func(n MachineNetwork) bool { return n.Interface == p.Interface })
	if len(near) == 0 { // for example the wireless link, after the cable was pulled
		near = where(lan, func(n MachineNetwork) bool { return n.Addr.Contains(p.Addr) || (p.Addr.IsValid() && serves(n)) })
	}
	if n, ok := m.routed(near); ok {
		return n, nil
	}
	if len(near) > 0 {
		return near[0], nil
	}

	waits := slices.Contains(m.cards, p.Interface)
	if n, ok := m.routed(lan); ok && !waits {
		return n, nil
	}

	switch idle := len(m.cards) > len(linksOf(lan)); {
	case has && (waits || len(lan) == 0 || idle):
		return kept, nil // until there is a better one
	case waits || (p.Addr.IsValid() && idle):
		return kept, fmt.Errorf("%w: %s has no %s address; connect it to your network, or choose another link with "+
			"`minato up --node NAME[=ADDRESS]`", ErrNoNetwork, cmp.Or(p.Interface, "the link to the LAN"), family)
	case len(m.cards) == 0 && !p.Addr.IsValid():
		lan = where(m.networks, func(n MachineNetwork) bool { return !n.spare })
		if n, ok := m.routed(lan); ok {
			return n, nil
		}
	}
	return only(lan, family)
}

// only returns the first network if all are on one link.
func only(all []MachineNetwork, family string) (MachineNetwork, error) {
	switch len(linksOf(all)) {
	case 0:
		return MachineNetwork{}, fmt.Errorf(
			"%w: this machine has no %s address on an Ethernet or wireless link; connect it to your network first",
			ErrNoNetwork, family)
	case 1:
		return all[0], nil
	}

	var choices []string
	for _, n := range all {
		choices = append(choices, n.Addr.Addr().String()+" on "+n.Interface)
	}

	return MachineNetwork{}, fmt.Errorf(
		"%w: this machine has no default route, and several %s addresses (%s); choose one with --node NAME=ADDRESS",
		ErrNoNetwork, family, strings.Join(choices, ", "))
}

// routed returns the network that the best default route uses.
func (m machineView) routed(all []MachineNetwork) (MachineNetwork, bool) {
	for _, way := range m.ways {
		usable := where(all, func(n MachineNetwork) bool {
			return n.Interface == way.link && (!way.source.IsValid() || way.source == n.Addr.Addr())
		})
		if n, ok := first(usable, func(n MachineNetwork) bool { return n.Addr.Contains(way.gateway) }); ok {
			return n, true
		}
		if len(usable) > 0 {
			return usable[0], true
		}
	}
	return MachineNetwork{}, false
}

func where(all []MachineNetwork, is func(MachineNetwork) bool) []MachineNetwork {
	return slices.DeleteFunc(slices.Clone(all), func(n MachineNetwork) bool { return !is(n) })
}

func first(all []MachineNetwork, is func(MachineNetwork) bool) (MachineNetwork, bool) {
	if i := slices.IndexFunc(all, is); i >= 0 {
		return all[i], true
	}
	return MachineNetwork{}, false
}

func linksOf(all []MachineNetwork) map[string]bool {
	links := map[string]bool{}
	for _, n := range all {
		links[n.Interface] = true
	}
	return links
}

func addrsOf(prefixes []netip.Prefix) (all []netip.Addr) {
	for _, p := range prefixes {
		all = append(all, p.Addr())
	}
	return all
}
