package model

import (
	"net/netip"
	"slices"
)

// LANInterface is a network interface on which a node can announce load balancer addresses.
type LANInterface struct {
	Name     string         `json:"name"`
	Down     bool           `json:"down,omitempty"` // it has no carrier
	Networks []netip.Prefix `json:"networks,omitempty"`
}

// LANInterfaces are the links of one node. They are immutable, so a pointer to them stands for their content.
type LANInterfaces []LANInterface

// DownInterface returns the name of a link if the node could announce an address only on links that are down. allowed
// are the interfaces that its L2Advertisements name; nil: all. The links may be nil.
func (all *LANInterfaces) DownInterface(a netip.Addr, allowed []string) (name string) {
	if all == nil {
		return ""
	}

	named := func(l LANInterface) bool { return slices.Contains(allowed, l.Name) }
	leadsThere := func(l LANInterface) bool { return (allowed == nil || named(l)) && PrefixesContain(l.Networks, a) }
	if !slices.ContainsFunc(*all, leadsThere) {
		leadsThere = named // such as a VLAN without an address
	}

	for _, l := range *all {
		if leadsThere(l) {
			if !l.Down {
				return ""
			}
			name = l.Name
		}
	}
	return name
}
