package corefile

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
)

// maxZones limits the zones on one line, because a single CIDR can expand to 128 reverse zones.
const maxZones = 4096

// ipv4MappedRange is the range of IPv4-mapped IPv6 addresses.
var ipv4MappedRange = netip.MustParsePrefix("::ffff:0:0/96")

// parseZones parses words, which are arguments of l, as zones.
func (l *line) parseZones(words []string) (out []string, err error) {
	for _, w := range words {
		zones, err := parseZone(strings.TrimSuffix(w, ","))
		if err != nil {
			return nil, l.errorf("%v", err)
		}
		out = append(out, zones...)
		if len(out) > maxZones {
			return nil, l.errorf("this line has more than %d zones", maxZones)
		}
	}
	return out, nil
}

// fallthroughZones returns the zones of a "fallthrough" option. Without arguments, the option applies to the root zone.
func (l *line) fallthroughZones() ([]string, error) {
	if len(l.words) == 1 {
		return []string{"."}, nil
	}
	return l.parseZones(l.words[1:])
}

// parseZone parses a zone in any form that CoreDNS accepts: "example.org", "dns://example.org:53" or a CIDR. A CIDR
// expands to the reverse zones of its addresses.
func parseZone(word string) ([]string, error) {
	scheme, rest, ok := strings.Cut(strings.ToLower(word), "://")
	if !ok {
		rest = scheme // without "://", Cut returns the whole word as its first result
	} else if scheme != "dns" {
		return nil, fmt.Errorf("%s: only plain DNS is served", word)
	}

	if network, bits, ok := strings.Cut(rest, "/"); ok {
		bits, _, _ = strings.Cut(bits, ":") // drop the port
		if p, err := netip.ParsePrefix(network + "/" + bits); err == nil {
			if p.Overlaps(ipv4MappedRange) && p.Bits() > 92 { // ::ffff:a.b.c.d reverses into in-addr.arpa, not ip6.arpa
				return nil, fmt.Errorf("%s: write a range of IPv4 addresses as such", word)
			}
			return reverseZones(p), nil
		}
	}

	zone, _, _ := strings.Cut(rest, ":")
	zone = strings.TrimSuffix(zone, ".")
	if zone == "" {
		zone = "."
	}
	if _, ok := dns.ParseName(zone); !ok {
		return nil, fmt.Errorf("%q is not a domain name", zone)
	}
	return []string{zone}, nil
}

// reverseZones returns the reverse zones that together cover prefix p. Each label encodes 8 bits of an IPv4 address or
// 4 bits of an IPv6 address, so 10.96.0.0/12 needs sixteen zones.
func reverseZones(p netip.Prefix) (zones []string) {
	bitsPerLabel := 4
	if p.Addr().Is4() {
		bitsPerLabel = 8
	}

	// Round the prefix length up to whole labels, such as from /12 to /16. Each subnet of that length is one zone.
	labels := (p.Bits() + bitsPerLabel - 1) / bitsPerLabel
	zoneBits := labels * bitsPerLabel
	for i := range 1 << (zoneBits - p.Bits()) {
		// Compute the address of the i-th subnet. An IPv6 zone may end in the middle of a byte; i is then shifted by 4 bits.
		addrBytes := slices.Clone(p.Masked().Addr().AsSlice())
		if zoneBits > 0 {
			addrBytes[(zoneBits-1)/8] |= byte(i << (-zoneBits & 7))
		}

		a, _ := netip.AddrFromSlice(addrBytes)
		name, err := mdns.ReverseAddr(a.String())
		if err != nil { // cannot happen for a valid address
			continue
		}

		// Cut off the labels of the host part, so that 0.0.96.10.in-addr.arpa becomes 96.10.in-addr.arpa.
		starts := mdns.Split(name)
		zones = append(zones, strings.TrimSuffix(name[starts[len(starts)-2-labels]:], "."))
	}
	return zones
}
