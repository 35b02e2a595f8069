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
		n = min(n, math.MaxInt64-r.size()) + r.size()
		if !ipv6 && p.AvoidBuggyIPs {
			n -= buggy(number(r.Last)) - buggy(number(r.First)-1)
		}
	}
	return n
}

// size is the number of addresses in a range; MaxInt64 stands for all greater numbers.
func (r AddrRange) size() int64 {
	first, last := r.First.As16(), r.Last.As16()
	if [8]byte(first[:8]) != [8]byte(last[:8]) {
		return math.MaxInt64
	}
	if n := low(last) - low(first); n < math.MaxInt64 {
		return int64(n) + 1
	}
	return math.MaxInt64
}

func low(a [16]byte) uint64 { return binary.BigEndian.Uint64(a[8:]) }

func number(a netip.Addr) int64 { return int64(low(a.As16()) & math.MaxUint32) }

// buggy counts the IPv4 addresses up to a number that end in .0 or .255.
func buggy(last int64) int64 {
	n := 2*(last>>8) + 1
	if last&255 == 255 {
		n++
	}
	return n
}
