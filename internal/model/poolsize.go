package model

import (
	"encoding/binary"
	"math"
	"net/netip"
)

// Size is how many addresses of an IP family the pool can give; MaxInt64 stands for all greater numbers.
func (p *Pool) Size(ipv6 bool) (n int64) {
	for _, r := range p.Ranges {
		if r.First.Is6() != ipv6 {
			continue
		}
		n = min(n, math.MaxInt64-r.addrCount()) + r.addrCount()
		if !ipv6 && p.AvoidBuggyIPs {
			n -= countBuggyIPs(ipv4ToInt(r.Last)) - countBuggyIPs(ipv4ToInt(r.First)-1)
		}
	}
	return n
}

// addrCount is the number of addresses in a range; MaxInt64 stands for all greater numbers.
func (r AddrRange) addrCount() int64 {
	first, last := r.First.As16(), r.Last.As16()
	if [8]byte(first[:8]) != [8]byte(last[:8]) {
		return math.MaxInt64
	}
	if n := low64Bits(last) - low64Bits(first); n < math.MaxInt64 {
		return int64(n) + 1
	}
	return math.MaxInt64
}

func low64Bits(a [16]byte) uint64 { return binary.BigEndian.Uint64(a[8:]) }

func ipv4ToInt(a netip.Addr) int64 { return int64(low64Bits(a.As16()) & math.MaxUint32) }

// countBuggyIPs counts the IPv4 addresses up to a number that end in .0 or .255.
func countBuggyIPs(last int64) int64 {
	n := 2*(last>>8) + 1
	if last&255 == 255 {
		n++
	}
	return n
}
