//go:build linux

package rules

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// Register numbers. The key of SetService occupies the registers from regFrontendKey up to, but not including, regAfterKey.
const (
	regFirst       = 0
	regFrontendKey = 1
)

// regAfterKey returns the first register after the key of SetService: scope, address, protocol and port.
func (f *Family) regAfterKey() int { return regFrontendKey + f.addrWords + 3 }

// poolRegister returns the register in which lookupFrontend leaves the pool ID.
func (f *Family) poolRegister() nfnl.Reg { return nfnl.R(f.regAfterKey() + 1) }

// loadAddr loads the address at an offset in the IP header into the registers from register on.
func (f *Family) loadAddr(offset uint32, register int) nfnl.Expr {
	return nfnl.Payload(nfnl.NetworkHeader, offset, f.addrLen, nfnl.R(register))
}

// matchProtocol compares the packet's L4 protocol with a protocol number.
func matchProtocol(op nfnl.CmpOp, protocol byte) []nfnl.Expr {
	return exprs(nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Cmp(op, nfnl.R(0), []byte{protocol}))
}

// matchScopeInside matches a packet if the address at an offset in its IP header has scope Inside.
func (f *Family) matchScopeInside(offset uint32) []nfnl.Expr {
	return exprs(
		f.loadAddr(offset, regFirst),
		nfnl.LookupMap(SetScope, nfnl.R(regFirst), nfnl.R(regFirst)),
		nfnl.Cmp(nfnl.Equal, nfnl.R(regFrontendKey), nfnl.NativeU32(uint32(model.Inside))),
	)
}

// loadScope loads the packet's scope into regFrontendKey. The scope is Inside if the source address or the incoming interface
// belongs to a pod or to the node. A rule cannot branch, and old kernels cannot combine two registers, so a third map
// computes this "or".
func (f *Family) loadScope() []nfnl.Expr {
	return exprs(
		f.loadAddr(f.saddrOffset, regFirst),
		nfnl.LookupMap(SetScope, nfnl.R(regFirst), nfnl.R(regFirst)),
		nfnl.Meta(nfnl.MetaIIFName, nfnl.R(regFrontendKey+1)),
		nfnl.LookupMap(SetLink, nfnl.R(regFrontendKey+1), nfnl.R(regFrontendKey+1)),
		nfnl.LookupMap(SetCombinedScope, nfnl.R(regFrontendKey), nfnl.R(regFirst)),
	)
}

// loadDestAddr loads the packet's destination address into the key of SetService.
func (f *Family) loadDestAddr() nfnl.Expr { return f.loadAddr(f.daddrOffset, regFrontendKey+1) }

// loadDestination loads the key of SetService except for the scope. loadAddr provides the address; the protocol and the
// destination port come from the packet.
func (f *Family) loadDestination(loadAddr nfnl.Expr) []nfnl.Expr {
	return exprs(
		loadAddr,
		nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(regFrontendKey+1+f.addrWords)),
		nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(regFrontendKey+2+f.addrWords)),
	)
}

// loadFrontendKey loads the packet's key for SetService (scope . address . protocol . port) into the registers from regFrontendKey on.
func (f *Family) loadFrontendKey() []nfnl.Expr {
	return append(f.loadScope(), f.loadDestination(f.loadDestAddr())...)
}

// lookupFrontend looks up the loaded key in SetService, and loads the data into the four registers from regAfterKey on.
// Rules that only test whether the key exists load the data too, because Linux before 6.5 rejects a map lookup that
// loads nothing.
func (f *Family) lookupFrontend() nfnl.Expr {
	return nfnl.LookupMap(SetService, nfnl.R(regFrontendKey), nfnl.R(f.regAfterKey()))
}

// loadScopeOutside loads the scope Outside into regFrontendKey, regardless of the packet's actual scope.
func loadScopeOutside() []nfnl.Expr {
	return exprs(nfnl.Immediate(nfnl.R(regFrontendKey), nfnl.NativeU32(uint32(model.Outside))))
}

// matchNodePort matches packets to a NodePort at a local address that serves NodePorts. Like loadDestination, it loads
// the key except for the scope, but with the unspecified address. It does not match loopback addresses, whose NodePorts
// package localhost serves.
func (t Table) matchNodePort() []nfnl.Expr {
	loopback := []byte{127} // shorter than an address, so only the first byte is compared
	if t.Is6 {
		loopback = netip.IPv6Loopback().AsSlice()
	}

	// NodePorts are stored under the unspecified address. Look that key up, and then check the real destination.
	loadUnspecified := nfnl.Immediate(nfnl.R(regFrontendKey+1), make([]byte, t.addrLen))
	daddr := t.regAfterKey()
	match := append(t.loadDestination(loadUnspecified),
		t.lookupFrontend(), // comes before the route lookup, which is more expensive
		t.loadAddr(t.daddrOffset, daddr),
		nfnl.Cmp(nfnl.NotEqual, nfnl.R(daddr), loopback),
		nfnl.Lookup(SetNodePorts, nfnl.R(daddr)),
	)
	// Without the fib expression, SetNodePorts holds only local addresses, so no route lookup is needed.
	if t.NoFib {
		return match
	}

	return append(match,
		nfnl.DestinationType(nfnl.R(regFirst)),
		nfnl.Cmp(nfnl.Equal, nfnl.R(regFirst), nfnl.NativeU32(unix.RTN_LOCAL)),
	)
}

// frontendKeyLoaders returns the alternative expression lists that load a packet's key, in the order in which the rules try
// them: first with the destination address, then as a NodePort.
func (t Table) frontendKeyLoaders() [][]nfnl.Expr {
	if t.NodePortsOnAllAddrs {
		return [][]nfnl.Expr{t.loadFrontendKey(), append(t.loadScope(), t.matchNodePort()...)}
	}
	return [][]nfnl.Expr{t.loadFrontendKey()}
}
