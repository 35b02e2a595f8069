//go:build linux

package rules

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// Numbers of nftables registers. The rules build a packet's frontend key (scope, address, protocol and port) in
// consecutive registers, starting at regFrontendKey.
const (
	regFirst       = 0
	regFrontendKey = 1
)

// regAfterKey returns the first register after the key of FrontendMap: scope, address, protocol and port.
func (f *Family) regAfterKey() int { return regFrontendKey + f.addrWords + 3 }

// poolRegister returns the register in which lookupFrontend leaves the pool ID.
func (f *Family) poolRegister() nfnl.Reg { return nfnl.R(f.regAfterKey() + 1) }

// loadAddr loads the address at an offset in the IP header into the registers from register on.
func (f *Family) loadAddr(offset uint32, register int) nfnl.Expr {
	return nfnl.Payload(nfnl.NetworkHeader, offset, f.addrLen, nfnl.R(register))
}

func matchProtocol(op nfnl.CmpOp, protocol byte) []nfnl.Expr {
	return exprs(nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Cmp(op, nfnl.R(0), []byte{protocol}))
}

// matchScopeInside matches a packet if the address at an offset in its IP header has scope Inside.
func (f *Family) matchScopeInside(offset uint32) []nfnl.Expr {
	return exprs(
		f.loadAddr(offset, regFirst),
		nfnl.LookupMap(SourceScopeMap, nfnl.R(regFirst), nfnl.R(regFirst)),
		nfnl.Cmp(nfnl.Equal, nfnl.R(regFrontendKey), nfnl.NativeU32(uint32(model.Inside))),
	)
}

// loadScope determines whether a packet comes from inside the cluster, and stores the result in regFrontendKey. A
// packet is inside if its source address or its incoming interface belongs to a pod or to the node.
//
// The "or" is a lookup in CombinedScopeMap, because a rule cannot branch and old kernels cannot combine two registers.
func (f *Family) loadScope() []nfnl.Expr {
	return exprs(
		f.loadAddr(f.saddrOffset, regFirst),
		nfnl.LookupMap(SourceScopeMap, nfnl.R(regFirst), nfnl.R(regFirst)),
		nfnl.Meta(nfnl.MetaIIFName, nfnl.R(regFrontendKey+1)),
		nfnl.LookupMap(InterfaceScopeMap, nfnl.R(regFrontendKey+1), nfnl.R(regFrontendKey+1)),
		nfnl.LookupMap(CombinedScopeMap, nfnl.R(regFrontendKey), nfnl.R(regFirst)),
	)
}

// loadDestAddr loads the packet's destination address into the key of FrontendMap.
func (f *Family) loadDestAddr() nfnl.Expr { return f.loadAddr(f.daddrOffset, regFrontendKey+1) }

// loadDestination loads the key of FrontendMap except for the scope. loadAddr provides the address; the protocol and
// the destination port come from the packet.
func (f *Family) loadDestination(loadAddr nfnl.Expr) []nfnl.Expr {
	return exprs(
		loadAddr,
		nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(regFrontendKey+1+f.addrWords)),
		nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(regFrontendKey+2+f.addrWords)),
	)
}

// loadFrontendKey loads the packet's key for FrontendMap (scope . address . protocol . port) into the registers from
// regFrontendKey on.
func (f *Family) loadFrontendKey() []nfnl.Expr {
	return append(f.loadScope(), f.loadDestination(f.loadDestAddr())...)
}

// lookupFrontend looks up the loaded key in FrontendMap, and stores the value in the four registers after the key. It
// does so even for rules that ignore the value, because Linux before 6.5 rejects a map lookup without a destination
// register.
func (f *Family) lookupFrontend() nfnl.Expr {
	return nfnl.LookupMap(FrontendMap, nfnl.R(regFrontendKey), nfnl.R(f.regAfterKey()))
}

// loadScopeOutside loads the scope Outside into regFrontendKey, regardless of the packet's actual scope.
func loadScopeOutside() []nfnl.Expr {
	return exprs(nfnl.Immediate(nfnl.R(regFrontendKey), nfnl.NativeU32(uint32(model.Outside))))
}

// matchNodePort matches packets that go to a NodePort on one of the node's addresses. It also loads their frontend key,
// except for the scope. Loopback addresses do not match, because package localhost serves NodePorts there.
func (t Table) matchNodePort() []nfnl.Expr {
	loopback := []byte{127} // shorter than an address, so only the first byte is compared
	if t.Is6 {
		loopback = netip.IPv6Loopback().AsSlice()
	}

	// NodePorts are stored under the address 0.0.0.0 or ::. Look up the port with that address, and then check that the
	// packet's real destination accepts NodePort traffic.
	loadUnspecified := nfnl.Immediate(nfnl.R(regFrontendKey+1), make([]byte, t.addrLen))
	daddr := t.regAfterKey()
	match := append(t.loadDestination(loadUnspecified),
		t.lookupFrontend(), // comes before the route lookup, which is more expensive
		t.loadAddr(t.daddrOffset, daddr),
		nfnl.Cmp(nfnl.NotEqual, nfnl.R(daddr), loopback),
		nfnl.Lookup(NodePortAddrSet, nfnl.R(daddr)),
	)
	// On a kernel without the fib expression, NodePortAddrSet lists only local addresses, so the route lookup below is not
	// needed.
	if t.NoFib {
		return match
	}

	return append(match,
		nfnl.DestinationType(nfnl.R(regFirst)),
		nfnl.Cmp(nfnl.Equal, nfnl.R(regFirst), nfnl.NativeU32(unix.RTN_LOCAL)),
	)
}

// frontendKeyLoaders returns the ways to build a packet's frontend key, in the order in which the rules try them. The
// first uses the packet's destination address. The second, if enabled, uses 0.0.0.0 or :: to find a NodePort.
func (t Table) frontendKeyLoaders() [][]nfnl.Expr {
	if t.NodePortsOnAllAddrs {
		return [][]nfnl.Expr{t.loadFrontendKey(), append(t.loadScope(), t.matchNodePort()...)}
	}
	return [][]nfnl.Expr{t.loadFrontendKey()}
}
