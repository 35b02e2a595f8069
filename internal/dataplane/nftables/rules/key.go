//go:build linux

package rules

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// The key of svc fills the registers from regKey to regAfterKey-1.
const (
	regFirst = 0
	regKey   = 1
)

func (f *Family) regAfterKey() int { return regKey + f.addrWords + 3 }

// loadAddr loads the address at an offset of the packet.
func (f *Family) loadAddr(offset uint32, register int) nfnl.Expr {
	return nfnl.Payload(nfnl.NetworkHeader, offset, f.addrLen, nfnl.R(register))
}

// matchInside matches a packet whose address at an offset has scope Inside.
func (f *Family) matchInside(offset uint32) []nfnl.Expr {
	return exprs(f.loadAddr(offset, regFirst), nfnl.LookupMap(SetScope, nfnl.R(regFirst), nfnl.R(regFirst)),
		nfnl.Cmp(nfnl.Equal, nfnl.R(regKey), nfnl.NativeU32(uint32(model.Inside))))
}

// loadScope loads the packet's scope into regKey: Inside if its source or its link says so. A rule cannot branch, and old
// kernels cannot combine two registers, so a map computes the "or".
func (f *Family) loadScope() []nfnl.Expr {
	return exprs(
		f.loadAddr(f.saddrOffset, regFirst), nfnl.LookupMap(SetScope, nfnl.R(regFirst), nfnl.R(regFirst)),
		nfnl.Meta(nfnl.MetaIIFName, nfnl.R(regKey+1)), nfnl.LookupMap(SetLink, nfnl.R(regKey+1), nfnl.R(regKey+1)),
		nfnl.LookupMap(SetCombinedScope, nfnl.R(regKey), nfnl.R(regFirst)),
	)
}

// loadDestAddr loads the packet's destination address into the key.
func (f *Family) loadDestAddr() nfnl.Expr { return f.loadAddr(f.daddrOffset, regKey+1) }

// loadDestination loads the key after the scope: an address, and the packet's protocol and port.
func (f *Family) loadDestination(loadAddr nfnl.Expr) []nfnl.Expr {
	return exprs(loadAddr, nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(regKey+1+f.addrWords)),
		nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(regKey+2+f.addrWords)))
}

// loadKey loads scope . address . protocol . port of the packet into the registers from regKey on.
func (f *Family) loadKey() []nfnl.Expr {
	return append(f.loadScope(), f.loadDestination(f.loadDestAddr())...)
}

// lookupService looks the key up in svc, and loads its data into the four registers from regAfterKey on. Rules that only ask
// whether the key exists load them too, because Linux before 6.5 refuses a look-up in a map that loads nothing.
func (f *Family) lookupService() nfnl.Expr {
	return nfnl.LookupMap(SetService, nfnl.R(regKey), nfnl.R(f.regAfterKey()))
}

// loadScopeOutside loads the scope Outside into regKey, whatever the packet's own scope is.
func loadScopeOutside() []nfnl.Expr {
	return exprs(nfnl.Immediate(nfnl.R(regKey), nfnl.NativeU32(uint32(model.Outside))))
}

// matchNodePort is like destination, but loads the unspecified address. It matches only packets to an address of the machine
// that answers NodePorts. Package localhost serves those at the loopback.
func (t Table) matchNodePort() []nfnl.Expr {
	loopback := []byte{127}
	if t.Is6 {
		loopback = netip.IPv6Loopback().AsSlice()
	}
	match := append(t.loadDestination(nfnl.Immediate(nfnl.R(regKey+1), make([]byte, t.addrLen))),
		t.lookupService(), // before the look-up of the route, which costs more
		t.loadAddr(t.daddrOffset, t.regAfterKey()), nfnl.Cmp(nfnl.NotEqual, nfnl.R(t.regAfterKey()), loopback),
		nfnl.Lookup(SetNodePorts, nfnl.R(t.regAfterKey())))
	if t.NoFib {
		return match
	}
	return append(match,
		nfnl.DestinationType(nfnl.R(regFirst)), nfnl.Cmp(nfnl.Equal, nfnl.R(regFirst), nfnl.NativeU32(unix.RTN_LOCAL)))
}

// keyLoaders returns the ways to load a packet's key, in the order in which the rules try them.
func (t Table) keyLoaders() [][]nfnl.Expr {
	if t.NodePortsOnAllAddrs {
		return [][]nfnl.Expr{t.loadKey(), append(t.loadScope(), t.matchNodePort()...)}
	}
	return [][]nfnl.Expr{t.loadKey()}
}
