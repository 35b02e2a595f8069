//go:build linux

package rules

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// The key of svc fills the registers from rKey to rAfter-1.
const (
	rFirst = 0
	rKey   = 1
)

func (f *Family) rAfter() int { return rKey + f.words + 3 }

// load loads the address at an offset of the packet.
func (f *Family) load(offset uint32, register int) nfnl.Expr {
	return nfnl.Payload(nfnl.NetworkHeader, offset, f.addrLen, nfnl.R(register))
}

// inside matches a packet whose address at an offset has scope Inside.
func (f *Family) inside(offset uint32) []nfnl.Expr {
	return seq(f.load(offset, rFirst), nfnl.LookupMap(SetScope, nfnl.R(rFirst), nfnl.R(rFirst)),
		nfnl.Cmp(nfnl.Equal, nfnl.R(rKey), nfnl.NativeU32(uint32(model.Inside))))
}

// scope loads the packet's scope into rKey: Inside if its source or its link says so. A rule cannot branch, and old
// kernels cannot combine two registers, so a map computes the "or".
func (f *Family) scope() []nfnl.Expr {
	return seq(
		f.load(f.saddr, rFirst), nfnl.LookupMap(SetScope, nfnl.R(rFirst), nfnl.R(rFirst)),
		nfnl.Meta(nfnl.MetaIIFName, nfnl.R(rKey+1)), nfnl.LookupMap(SetLink, nfnl.R(rKey+1), nfnl.R(rKey+1)),
		nfnl.LookupMap(SetCombinedScope, nfnl.R(rKey), nfnl.R(rFirst)),
	)
}

// address loads the packet's destination address into the key.
func (f *Family) address() nfnl.Expr { return f.load(f.daddr, rKey+1) }

// destination loads the key after the scope: an address, and the packet's protocol and port.
func (f *Family) destination(address nfnl.Expr) []nfnl.Expr {
	return seq(address, nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(rKey+1+f.words)),
		nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(rKey+2+f.words)))
}

// key loads scope . address . protocol . port of the packet into the registers from rKey on.
func (f *Family) key() []nfnl.Expr { return append(f.scope(), f.destination(f.address())...) }

// service looks the key up in svc, and loads its data into the four registers from rAfter on. Rules that only ask
// whether the key exists load them too, because Linux before 6.5 refuses a look-up in a map that loads nothing.
func (f *Family) service() nfnl.Expr {
	return nfnl.LookupMap(SetService, nfnl.R(rKey), nfnl.R(f.rAfter()))
}

// outside loads the scope Outside into rKey, whatever the packet's own scope is.
func outside() []nfnl.Expr {
	return seq(nfnl.Immediate(nfnl.R(rKey), nfnl.NativeU32(uint32(model.Outside))))
}

// nodePort is like destination, but loads the unspecified address. It matches only packets to an address of the machine
// that answers NodePorts. Package localhost serves those at the loopback.
func (r Table) nodePort() []nfnl.Expr {
	loopback := []byte{127}
	if r.Is6 {
		loopback = netip.IPv6Loopback().AsSlice()
	}
	match := append(r.destination(nfnl.Immediate(nfnl.R(rKey+1), make([]byte, r.addrLen))),
		r.service(), // before the look-up of the route, which costs more
		r.load(r.daddr, r.rAfter()), nfnl.Cmp(nfnl.NotEqual, nfnl.R(r.rAfter()), loopback),
		nfnl.Lookup(SetNodePorts, nfnl.R(r.rAfter())))
	if r.NoFib {
		return match
	}
	return append(match,
		nfnl.DestinationType(nfnl.R(rFirst)), nfnl.Cmp(nfnl.Equal, nfnl.R(rFirst), nfnl.NativeU32(unix.RTN_LOCAL)))
}

// keys returns the ways to load a packet's key, in the order in which the rules try them.
func (r Table) keys() [][]nfnl.Expr {
	if r.NodePortsOnAllAddrs {
		return [][]nfnl.Expr{r.key(), append(r.scope(), r.nodePort()...)}
	}
	return [][]nfnl.Expr{r.key()}
}
