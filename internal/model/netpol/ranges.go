package netpol

import (
	"net/netip"

	"minato/internal/model"
)

// AddrClass says whether an unknown IP address is assumed to be private or public.
type AddrClass uint8

// The classes of addresses.
const (
	Anywhere AddrClass = iota
	Private            // for pods in manifests, which have no IP yet
	Public             // assumed for most hostnames that have not been resolved
)

// privateRanges are the private address ranges of RFC 1918 and RFC 4193.
var privateRanges = []netip.Prefix{
	netip.MustParsePrefix("10.0.0.0/8"),
	netip.MustParsePrefix("172.16.0.0/12"),
	netip.MustParsePrefix("192.168.0.0/16"),
	netip.MustParsePrefix("fd00::/8"),
}

// cgnatRange is the shared address space for carrier-grade NAT (RFC 6598).
var cgnatRange = netip.MustParsePrefix("100.64.0.0/10")

// inIPBlock reports whether the endpoint's address is in the peer's ipBlock, and in none of its exceptions.
func (e Endpoint) inIPBlock(peer model.PolicyPeer) Tristate {
	if e.AssumedRange != Private {
		excepted := anyOf(peer.Except, e.inException)
		return min(e.inPrefix(peer.CIDR), excepted.negate()) // for a Tristate, min is AND
	}

	// The address is only known to be private. Try each private range, and return Unknown if the results differ.
	lowest, highest := Yes, No
	for _, prefix := range privateRanges {
		if prefix.Overlaps(e.AddrRange) {
			result := Endpoint{AddrRange: prefix}.inIPBlock(peer)
			lowest = min(lowest, result)
			highest = max(highest, result)
		}
	}
	if lowest != highest {
		return Unknown
	}
	return lowest
}

// inException reports whether the endpoint's address is in one "except" range of an ipBlock. An address that is assumed
// to be public is never in a range of non-public addresses.
func (e Endpoint) inException(except netip.Prefix) Tristate {
	if e.AssumedRange == Public && isNonPublicRange(except) {
		return No
	}
	return e.inPrefix(except)
}

// isNonPublicRange reports whether prefix starts at a private or special-purpose address. Very wide ranges do not
// count, because they also contain public addresses.
func isNonPublicRange(prefix netip.Prefix) bool {
	addr := prefix.Addr()
	return prefix.Bits() >= 4 && (addr.IsPrivate() || !addr.IsGlobalUnicast() || cgnatRange.Contains(addr))
}
