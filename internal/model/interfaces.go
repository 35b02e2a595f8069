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

// LANInterfaces lists the interfaces of one node. The list is immutable, so equal pointers imply equal content.
type LANInterfaces []LANInterface

// DownInterface checks whether all interfaces on which the node could announce addr are down. If so, it returns the
// name of one of them, and otherwise "". allowed lists the interfaces that the L2Advertisements name, and nil allows
// all. l may be nil.
func (l *LANInterfaces) DownInterface(addr netip.Addr, allowed []string) (name string) {
	if l == nil {
		return ""
	}

	// The candidates are the allowed interfaces whose network contains addr. If there are none, every interface in allowed
	// is a candidate, for example a VLAN without an address.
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
