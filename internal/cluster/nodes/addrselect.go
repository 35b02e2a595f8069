//go:build linux

package nodes

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// AddrPreference guides the choice of the node's address, in one IP family, when the machine itself is the node (a Host
// node). It holds the addresses used so far, so it is zero at the first start.
type AddrPreference struct {
	Addr              netip.Addr
	Interface         string         // the interface that had Addr; empty if unknown
	Pinned            bool           // the user has chosen Addr, so no other address will do
	PreviousAddrs     []netip.Prefix // the node's earlier addresses, newest first
	LoadBalancerAddrs []netip.Addr   // sample LoadBalancer IPs; the node prefers their network
}

type machineNetConfig struct {
	networks      []MachineNetwork
	defaultRoutes []defaultRoute
	physicalLinks []string // links that lead to other machines, with or without an address
}

// chooseNetwork picks the machine's address that a Host node uses. It keeps the node on its current interface, because
// clients of the Services may be unreachable from another one. It returns ErrNoNetwork if no address is suitable yet.
func (m machineNetConfig) chooseNetwork(p AddrPreference, family string) (MachineNetwork, error) {
	current, hasCurrent := findNetwork(m.networks, func(n MachineNetwork) bool { return n.Addr.Addr() == p.Addr })
	if p.Pinned {
		if !hasCurrent {
			return current, fmt.Errorf("%w: this machine does not have the address %s on an Ethernet or wireless link; "+
				"restore it, or choose another one with `minato up --node NAME[=ADDRESS]`", ErrNoNetwork, p.Addr)
		}
		return current, nil
	}

	// A virtual network, such as Docker's bridge, is a candidate only if the node already uses it.
	hasLoadBalancerIP := func(n MachineNetwork) bool { return slices.ContainsFunc(p.LoadBalancerAddrs, n.Addr.Contains) }
	candidates := filterNetworks(m.networks, func(n MachineNetwork) bool {
		usedByNode := n.Interface == p.Interface || (n.Addr.Addr() == p.Addr && hasLoadBalancerIP(n))
		return !n.lowPriority && (!n.IsVirtual || usedByNode)
	})

	// Except at the first start, prefer the networks that contain the LoadBalancer IPs.
	withLoadBalancerIP := filterNetworks(candidates, hasLoadBalancerIP)
	if len(withLoadBalancerIP) > 0 && p.Addr.IsValid() {
		candidates = withLoadBalancerIP
	}

	// Prefer an address that the node has had before.
	for _, a := range append(prefixAddrs(p.PreviousAddrs), p.Addr) {
		if n, ok := findNetwork(candidates, func(n MachineNetwork) bool { return n.Addr.Addr() == a }); ok {
			return n, nil
		}
	}

	// Otherwise, prefer a new address on the node's interface, and then one in the node's subnet.
	near := filterNetworks(candidates, func(n MachineNetwork) bool { return n.Interface == p.Interface })
	if len(near) == 0 { // the subnet may be on another interface now, such as Wi-Fi
		near = filterNetworks(candidates, func(n MachineNetwork) bool {
			return n.Addr.Contains(p.Addr) || (p.Addr.IsValid() && hasLoadBalancerIP(n))
		})
	}
	if n, ok := m.defaultRouteNetwork(near); ok {
		return n, nil
	}
	if len(near) > 0 {
		return near[0], nil
	}

	// Move to the interface with the default route only if the node's interface no longer exists.
	linkExists := slices.Contains(m.physicalLinks, p.Interface)
	if n, ok := m.defaultRouteNetwork(candidates); ok && !linkExists {
		return n, nil
	}

	hasUnaddressedLink := len(m.physicalLinks) > len(interfaceSet(candidates))
	switch {
	case hasCurrent && (linkExists || len(candidates) == 0 || hasUnaddressedLink):
		return current, nil // keep the current address until a better one appears
	case linkExists || (p.Addr.IsValid() && hasUnaddressedLink): // wait for the interface to get an address
		return current, fmt.Errorf("%w: %s has no %s address; connect it to your network, or choose another link with "+
			"`minato up --node NAME[=ADDRESS]`", ErrNoNetwork, cmp.Or(p.Interface, "the link to the LAN"), family)
	case len(m.physicalLinks) == 0 && !p.Addr.IsValid(): // first start without physical links: allow virtual networks
		candidates = filterNetworks(m.networks, func(n MachineNetwork) bool { return !n.lowPriority })
		if n, ok := m.defaultRouteNetwork(candidates); ok {
			return n, nil
		}
	}
	return networkOnSingleLink(candidates, family)
}

// networkOnSingleLink returns the first network if all are on one interface, and an error that lists the choices
// otherwise.
func networkOnSingleLink(networks []MachineNetwork, family string) (MachineNetwork, error) {
	switch len(interfaceSet(networks)) {
	case 0:
		return MachineNetwork{}, fmt.Errorf(
			"%w: this machine has no %s address on an Ethernet or wireless link; connect it to your network first",
			ErrNoNetwork, family)
	case 1:
		return networks[0], nil
	}

	var choices []string
	for _, n := range networks {
		choices = append(choices, n.Addr.Addr().String()+" on "+n.Interface)
	}

	return MachineNetwork{}, fmt.Errorf(
		"%w: this machine has no default route, and several %s addresses (%s); choose one with --node NAME=ADDRESS",
		ErrNoNetwork, family, strings.Join(choices, ", "))
}

// defaultRouteNetwork returns the network that the preferred default route uses.
func (m machineNetConfig) defaultRouteNetwork(networks []MachineNetwork) (MachineNetwork, bool) {
	for _, route := range m.defaultRoutes {
		usable := filterNetworks(networks, func(n MachineNetwork) bool {
			return n.Interface == route.link && (!route.source.IsValid() || route.source == n.Addr.Addr())
		})
		// An interface may have several addresses. Prefer the one in the gateway's network.
		if n, ok := findNetwork(usable, func(n MachineNetwork) bool { return n.Addr.Contains(route.gateway) }); ok {
			return n, true
		}
		if len(usable) > 0 {
			return usable[0], true
		}
	}
	return MachineNetwork{}, false
}

func filterNetworks(networks []MachineNetwork, is func(MachineNetwork) bool) []MachineNetwork {
	return slices.DeleteFunc(slices.Clone(networks), func(n MachineNetwork) bool { return !is(n) })
}

func findNetwork(networks []MachineNetwork, is func(MachineNetwork) bool) (MachineNetwork, bool) {
	if i := slices.IndexFunc(networks, is); i >= 0 {
		return networks[i], true
	}
	return MachineNetwork{}, false
}

func interfaceSet(networks []MachineNetwork) map[string]bool {
	links := map[string]bool{}
	for _, n := range networks {
		links[n.Interface] = true
	}
	return links
}

func prefixAddrs(prefixes []netip.Prefix) (addrs []netip.Addr) {
	for _, p := range prefixes {
		addrs = append(addrs, p.Addr())
	}
	return addrs
}
