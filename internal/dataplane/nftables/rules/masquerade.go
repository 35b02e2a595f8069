//go:build linux

package rules

import (
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// MasqueradeMark is the bit of a packet's mark that says that its connection will be masqueraded. The decision needs
// the link at which the packet has arrived, which postrouting does not always know. It is kube-proxy's bit, because
// network plugins leave it alone, and flannel does not masquerade such packets itself.
const MasqueradeMark = 1 << 14

// setMasqueradeMark sets or clears MasqueradeMark, and keeps the other bits.
func setMasqueradeMark(mark uint32) []nfnl.Expr {
	return exprs(nfnl.Meta(nfnl.MetaMark, nfnl.R(0)),
		nfnl.Bitwise(nfnl.R(0), nfnl.R(0), nfnl.NativeU32(^uint32(MasqueradeMark)), nfnl.NativeU32(mark)),
		nfnl.SetMeta(nfnl.MetaMark, nfnl.R(0)))
}

func goTo(chain string) []nfnl.Expr {
	return exprs(nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Goto, Chain: chain}))
}

// localOriginRules returns the rules for connections that start on the node. They use the pools of pods, but the kernel has chosen
// their source for the frontend's address, and an endpoint may have no route to it.
func (t Table) localOriginRules() []nfnl.Rule {
	next := goTo(chainFrontend)
	masquerade := setMasqueradeMark(MasqueradeMark)
	return []nfnl.Rule{
		t.newRule(chainLocalOrigin, "source is inside", t.matchInside(t.saddrOffset), next),
		t.newRule(chainLocalOrigin, "masquerade as for other machines", loadScopeOutside(), t.loadDestination(t.loadDestAddr()),
			exprs(nfnl.Lookup(SetMasquerade, nfnl.R(regKey))), masquerade, next),
		t.newRule(chainLocalOrigin, "ClusterIP", exprs(t.loadAddr(t.daddrOffset, 0), nfnl.Lookup(SetVIP, nfnl.R(0))), next),
		t.newRule(chainLocalOrigin, "external address", masquerade, next),
	}
}

// postroutingRules gives translated connections an address of the node as their source, where that is necessary. It clears
// the mark, because a tunnel would pass it on to the outer packet.
func (t Table) postroutingRules() []nfnl.Rule {
	pair := exprs(t.loadAddr(t.saddrOffset, 0), t.loadAddr(t.daddrOffset, t.addrWords), nfnl.Lookup(SetHairpin, nfnl.R(0)))
	source := func(key uint32) []nfnl.Expr {
		return exprs(nfnl.Immediate(nfnl.R(0), nfnl.NativeU32(key)), nfnl.LookupMap(SetNode, nfnl.R(0), nfnl.R(t.addrWords)),
			nfnl.SNAT(t.ID, nfnl.R(t.addrWords)))
	}

	return []nfnl.Rule{
		t.newRule(chainPostrouting, "not translated",
			nfnl.MatchBits(nfnl.Ct(nfnl.CtStatus, nfnl.R(0)), nfnl.CtStatusDNAT, nfnl.Equal),
			exprs(nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Return}))),
		t.newRule(chainPostrouting, "masquerade",
			nfnl.MatchBits(nfnl.Meta(nfnl.MetaMark, nfnl.R(0)), MasqueradeMark, nfnl.NotEqual),
			setMasqueradeMark(0), countedVerdict(nfnl.Goto, chainSource)),
		t.newRule(chainPostrouting, "to itself", pair, countedVerdict(nfnl.Goto, chainSource)),
		t.newRule(chainSource, "pod link of minato up", nfnl.MatchMaxLengthName(nfnl.MetaOIFName, model.PodInterfacePrefix),
			source(nodeKeyAddress)),
		t.newRule(chainSource, "inside a node of minato up", t.matchInside(t.daddrOffset), source(nodeKeyInside)),
		t.newRule(chainSource, "address of the outgoing link", exprs(nfnl.Masquerade())),
	}
}
