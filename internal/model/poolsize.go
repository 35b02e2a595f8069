package model

import (
	"encoding/binary"
	"math"
	"math/bits"
	"net/netip"
)

// Size returns how many addresses of the given IP family the pool can allocate. The result is capped at math.MaxInt64.
func (p *Pool) Size(ipv6 bool) int64 {
	var total int64
	for _, r := range p.Ranges {
		if r.First.Is6() != ipv6 {
			continue
		}

		count := r.addrCount()
		total = min(total, math.MaxInt64-count) + count // add without overflowing
		// Subtract the addresses in the range that end in .0 or .255.
		if !ipv6 && p.AvoidBuggyIPs {
			first, last := ipv4ToInt(r.First), ipv4ToInt(r.Last)
			total -= countBuggyIPs(last) - countBuggyIPs(first-1)
		}
	}
	return total
}

// addrCount returns the number of addresses in the range, capped at math.MaxInt64.
func (r AddrRange) addrCount() int64 {
	first, last := r.First.As16(), r.Last.As16()
	// Subtract the addresses as 128-bit numbers.
	distance, borrow := bits.Sub64(low64Bits(last), low64Bits(first), 0)
	highDistance := high64Bits(last) - high64Bits(first) - borrow
	if highDistance == 0 && distance < math.MaxInt64 {
		return int64(distance) + 1
	}
	return math.MaxInt64
}

func high64Bits(addr [16]byte) uint64 { return binary.BigEndian.Uint64(addr[:8]) }

func low64Bits(addr [16]byte) uint64 { return binary.BigEndian.Uint64(addr[8:]) }

func ipv4ToInt(addr netip.Addr) int64 { return int64(low64Bits(addr.As16()) & math.MaxUint32) }

// countBuggyIPs counts the IPv4 addresses from 0.0.0.0 up to and including last that end in .0 or .255.
func countBuggyIPs(last int64) int64 {
	// Each complete /24 has two such addresses, and the /24 that contains last has at least its .0.
	count := 2*(last>>8) + 1
	if last&255 == 255 {
		count++
	}
	return count
}
