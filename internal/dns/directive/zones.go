package directive

import (
	"fmt"

	"minato/internal/dns"
)

// Zones is a list of DNS zones in wire format. A zone contains its own name and all names below it.
type Zones []string

// ParseZones converts names to wire format.
func ParseZones(names []string) (zones Zones, err error) {
	for _, name := range names {
		wire, ok := dns.ParseName(name)
		if !ok {
			return nil, fmt.Errorf("%q is not a domain name", name)
		}
		zones = append(zones, wire)
	}
	return zones, nil
}

// Contains reports whether one of the zones contains a wire name.
func (z Zones) Contains(name []byte) bool {
	for _, zone := range z {
		if isInZone(name, zone) {
			return true
		}
	}
	return false
}

// LongestMatch returns the longest zone that contains a wire name, or "".
func (z Zones) LongestMatch(name []byte) (longest string) {
	for _, zone := range z {
		if len(zone) > len(longest) && isInZone(name, zone) {
			longest = zone
		}
	}
	return longest
}

// isInZone reports whether a wire name is a zone's apex or below it.
func isInZone(name []byte, zone string) bool {
	for len(name) > len(zone) && name[0] != 0 {
		name = name[1+int(name[0]):]
	}
	return string(name) == zone
}
