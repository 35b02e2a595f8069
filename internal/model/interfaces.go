package model

import (
	"net/netip"
	"slices"
)

// LANInterface is a network interface on which a node can announce load balancer addresses.
type LANInterface struct {
	Name     string         `json:"name"`
	Down     bool           `json:"down,omitempty"` // the interface has no carrier
	Networks []netip.Prefix `json:"networks,omitempty"`
}

// LANInterfaces lists the interfaces of one node. It is immutable, so callers can detect changes by comparing pointers.
type LANInterfaces []LANInterface

// DownInterface returns the name of an interface that is down, if that leaves the node without a way to announce addr.
// Otherwise it returns "". Only the interfaces in allowed are considered, or all if allowed is nil. l may be nil.
func (l *LANInterfaces) DownInterface(addr netip.Addr, allowed []string) (name string) {
	if l == nil {
		return ""
	}

	// Prefer the allowed interfaces whose subnet contains addr. If there are none, consider all that allowed names
	// explicitly, such as a VLAN without an address.
	isListed := func(iface LANInterface) bool { return slices.Contains(allowed, iface.Name) }
	canAnnounce := func(iface LANInterface) bool {
		return (allowed == nil || isListed(iface)) && PrefixesContain(iface.Networks, addr)
	}
	if !slices.ContainsFunc(*l, canAnnounce) {
		canAnnounce = isListed
	}

	for _, iface := range *l {
		if !canAnnounce(iface) {
			continue
		}
		if !iface.Down {
			return "" // one working interface is enough
		}
		name = iface.Name
	}
	return name
}

// HasInterfaceFor reports whether the node has one of the allowed interfaces or, if allowed is nil, an interface whose
// subnet contains addr. l may be nil.
func (l *LANInterfaces) HasInterfaceFor(addr netip.Addr, allowed []string) bool {
	return l != nil && slices.ContainsFunc(*l, func(iface LANInterface) bool {
		if allowed != nil {
			return slices.Contains(allowed, iface.Name)
		}
		return PrefixesContain(iface.Networks, addr)
	})
}
