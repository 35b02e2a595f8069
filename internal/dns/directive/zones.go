package directive

import (
	"fmt"

	"minato/internal/dns"
)

// Zones are names in wire format, each with all names below it.
type Zones []string

// ParseZones converts names to wire format.
func ParseZones(names []string) (out Zones, err error) {
	for _, name := range names {
		wire, ok := dns.ParseName(name)
		if !ok {
			return nil, fmt.Errorf("%q is not a domain name", name)
		}
		out = append(out, wire)
	}
	return out, nil
}

// Contains reports whether one of the zones contains a wire name.
func (z Zones) Contains(name []byte) bool {
	for _, zone := range z {
		if within(name, zone) {
			return true
		}
	}
	return false
}

// LongestMatch returns the longest zone that contains a wire name, or "".
func (z Zones) LongestMatch(name []byte) (found string) {
	for _, zone := range z {
		if len(zone) > len(found) && within(name, zone) {
			found = zone
		}
	}
	return found
}

// within reports whether a wire name is a zone's apex or below it.
func within(name []byte, zone string) bool {
	for len(name) > len(zone) && name[0] != 0 {
		name = name[1+int(name[0]):]
	}
	return string(name) == zone
}
