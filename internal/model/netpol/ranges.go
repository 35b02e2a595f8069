package netpol

import (
	"net/netip"

	"minato/internal/model"
)

// Range is an assumption about an address that is not known.
type Range uint8

// The ranges.
const (
	Anywhere Range = iota
	Private        // as pods are, in a cluster that is only planned
	Public         // as most names are that nobody has looked up
)

// privateRanges are those of RFC 1918 and RFC 4193.
var privateRanges = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("172.16.0.0/12"),
	netip.MustParsePrefix("192.168.0.0/16"), netip.MustParsePrefix("fd00::/8")}

// sharedRange is that of carrier-grade NAT.
var sharedRange = netip.MustParsePrefix("100.64.0.0/10")

// inBlock reports whether the end lies in an ipBlock, and in none of its exceptions.
func (e End) inBlock(p model.PolicyPeer) Answer {
	if e.Assumed != Private {
		return min(e.within(p.Block), anyOf(p.Except, e.excepted).not())
	}
	lowest, highest := Yes, No
	for _, r := range privateRanges {
		if r.Overlaps(e.Addrs) {
			a := End{Addrs: r}.inBlock(p)
			lowest, highest = min(lowest, a), max(highest, a)
		}
	}
	if lowest != highest {
		return Unknown
	}
	return lowest
}

func (e End) excepted(block netip.Prefix) Answer {
	a := block.Addr()
	if e.Assumed == Public && block.Bits() >= 4 && (a.IsPrivate() || !a.IsGlobalUnicast() || sharedRange.Contains(a)) {
		return No
	}
	return e.within(block)
}
