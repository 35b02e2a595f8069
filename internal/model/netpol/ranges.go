package netpol

import (
	"net/netip"

	"minato/internal/model"
)

// AddrClass is an assumption about an address that is not known.
type AddrClass uint8

// The ranges.
const (
	Anywhere AddrClass = iota
	Private            // as pods are, in a cluster that is only planned
	Public             // as most names are that nobody has looked up
)

// privateRanges are those of RFC 1918 and RFC 4193.
var privateRanges = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("172.16.0.0/12"),
	netip.MustParsePrefix("192.168.0.0/16"), netip.MustParsePrefix("fd00::/8")}

// cgnatRange is that of carrier-grade NAT.
var cgnatRange = netip.MustParsePrefix("100.64.0.0/10")

// inIPBlock reports whether the end lies in an ipBlock, and in none of its exceptions.
func (e Endpoint) inIPBlock(p model.PolicyPeer) Tristate {
	if e.AssumedRange != Private {
		return min(e.inPrefix(p.CIDR), anyOf(p.Except, e.inException).negate())
	}

	lowest, highest := Yes, No
	for _, r := range privateRanges {
		if r.Overlaps(e.Addrs) {
			a := Endpoint{Addrs: r}.inIPBlock(p)
			lowest, highest = min(lowest, a), max(highest, a)
		}
	}

	if lowest != highest {
		return Unknown
	}
	return lowest
}

func (e Endpoint) inException(block netip.Prefix) Tristate {
	a := block.Addr()
	if e.AssumedRange == Public && block.Bits() >= 4 && (a.IsPrivate() || !a.IsGlobalUnicast() ||
		cgnatRange.Contains(a)) {
		return No
	}
	return e.inPrefix(block)
}
