//go:build linux

package rules

import (
	"slices"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// MasqueradeMark is the packet mark bit that tells the postrouting chain to masquerade a connection. The decision is
// made earlier, because it depends on the incoming interface, which postrouting does not always know.
//
// kube-proxy uses the same bit. CNI plugins therefore leave it alone, and flannel does not masquerade such packets
// itself.
const MasqueradeMark = 1 << 14

// setMasqueradeMark sets the packet's MasqueradeMark bit to mark, which is MasqueradeMark or 0. The other bits keep
// their values.
func setMasqueradeMark(mark uint32) []nfnl.Expr {
	return exprs(
		nfnl.Meta(nfnl.MetaMark, nfnl.R(0)),
		nfnl.Bitwise(nfnl.R(0), nfnl.R(0), nfnl.NativeU32(^uint32(MasqueradeMark)), nfnl.NativeU32(mark)),
		nfnl.SetMeta(nfnl.MetaMark, nfnl.R(0)),
	)
}

// localOriginRules returns the rules that decide whether to masquerade a connection that starts on the node. The kernel
// chose the source address for the route to the Service IP. After DNAT, the endpoint may have no route back to that
// address.
func (t Table) localOriginRules() []nfnl.Rule {
	next := goTo(chainFrontend)
	masquerade := setMasqueradeMark(MasqueradeMark)
	masqueradedFromOutside := slices.Concat(
		loadScopeOutside(),
		t.loadDestination(t.loadDestAddr()),
		exprs(nfnl.Lookup(MasqueradeSet, nfnl.R(regFrontendKey))),
	)

	return []nfnl.Rule{
		// The first matching rule decides. A source address inside the cluster is kept. Other sources are masqueraded, unless
		// the destination is a ClusterIP that also keeps the source of clients on other machines.
		t.newRule(chainLocalOrigin, "source is inside", t.matchScopeInside(t.saddrOffset), next),
		t.newRule(chainLocalOrigin, "masquerade as for other machines", masqueradedFromOutside, masquerade, next),
		t.newRule(chainLocalOrigin, "ClusterIP", t.matchDestAddrIn(ClusterIPSet), next),
		t.newRule(chainLocalOrigin, "external address", masquerade, next),
	}
}

// postroutingRules returns the rules that masquerade connections to Services, that is, replace their source with an
// address of the node. The string in each rule is the comment that `nft list ruleset` shows.
func (t Table) postroutingRules() []nfnl.Rule {
	// MatchBits masks a value and compares the result with zero.
	const bitIsClear, bitIsSet = nfnl.Equal, nfnl.NotEqual
	scratch := nfnl.R(0)
	notTranslated := nfnl.MatchBits(nfnl.Ct(nfnl.CtStatus, scratch), nfnl.CtStatusDNAT, bitIsClear)
	isMarked := nfnl.MatchBits(nfnl.Meta(nfnl.MetaMark, scratch), MasqueradeMark, bitIsSet)
	// A hairpin connection goes from an endpoint to itself. HairpinSet is keyed by source and destination address.
	isHairpin := exprs(
		t.loadAddr(t.saddrOffset, 0),
		t.loadAddr(t.daddrOffset, t.addrWords),
		nfnl.Lookup(HairpinSet, scratch),
	)
	toPodInterface := nfnl.MatchFullLengthInterfaceName(nfnl.MetaOIFName, model.PodInterfacePrefix)

	return []nfnl.Rule{
		// Masquerade a connection with DNAT if it is marked, or if an endpoint connects to itself. Clear the mark, because a
		// tunnel would copy it to the outer packet.
		t.newRule(chainPostrouting, "not translated", notTranslated, returnFromChain()),
		t.newRule(chainPostrouting, "masquerade", isMarked, setMasqueradeMark(0), countedVerdict(nfnl.Goto, chainChooseSNAT)),
		t.newRule(chainPostrouting, "to itself", isHairpin, countedVerdict(nfnl.Goto, chainChooseSNAT)),

		// Choose the SNAT address. A node of `minato up` uses its own IP for traffic to its pods and to itself. All other
		// traffic gets the address of the outgoing interface.
		t.newRule(chainChooseSNAT, "pod link of minato up", toPodInterface, t.snatToNodeAddr(keyNodeAddr)),
		t.newRule(chainChooseSNAT, "inside a node of minato up", t.matchScopeInside(t.daddrOffset),
			t.snatToNodeAddr(keyInsideSNATAddr)),
		t.newRule(chainChooseSNAT, "address of the outgoing link", exprs(nfnl.Masquerade())),
	}
}

// snatToNodeAddr sets the connection's source to the address that NodeAddrMap has for key. The rule does not match if
// there is none.
func (f *Family) snatToNodeAddr(key uint32) []nfnl.Expr {
	return exprs(
		nfnl.Immediate(nfnl.R(0), nfnl.NativeU32(key)),
		nfnl.LookupMap(NodeAddrMap, nfnl.R(0), nfnl.R(f.addrWords)),
		nfnl.SNAT(f.ID, nfnl.R(f.addrWords)),
	)
}
