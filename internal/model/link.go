package model

import (
	"net/netip"
	"slices"
)

// LANLink is a network interface on which a node can announce load balancer addresses.
type LANLink struct {
	Name     string         `json:"name"`
	Down     bool           `json:"down,omitempty"` // it has no carrier
	Networks []netip.Prefix `json:"networks,omitempty"`
}

// LANLinks are the links of one node. They are immutable, so a pointer to them stands for their content.
type LANLinks []LANLink

// Unplugged returns the name of a link if the node could announce an address only on links that are down. allowed are
// the interfaces that its L2Advertisements name; nil: all. The links may be nil.
func (all *LANLinks) Unplugged(a netip.Addr, allowed []string) (name string) {
	if all == nil {
		return ""
	}
	named := func(l LANLink) bool { return slices.Contains(allowed, l.Name) }
	leadsThere := func(l LANLink) bool { return (allowed == nil || named(l)) && Within(l.Networks, a) }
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
