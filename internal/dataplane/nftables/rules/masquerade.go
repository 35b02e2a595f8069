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

// setMark sets or clears MasqueradeMark, and keeps the other bits.
func setMark(to uint32) []nfnl.Expr {
	return seq(nfnl.Meta(nfnl.MetaMark, nfnl.R(0)),
		nfnl.Bitwise(nfnl.R(0), nfnl.R(0), nfnl.NativeU32(^uint32(MasqueradeMark)), nfnl.NativeU32(to)),
		nfnl.SetMeta(nfnl.MetaMark, nfnl.R(0)))
}

func goTo(chain string) []nfnl.Expr {
	return seq(nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Goto, Chain: chain}))
}

// own returns the rules for connections that start on the node. They use the pools of pods, but the kernel has chosen
// their source for the frontend's address, and an endpoint may have no route to it.
func (r Table) own() []nfnl.Rule {
	next := goTo(chainFrontend)
	masquerade := setMark(MasqueradeMark)
	return []nfnl.Rule{
		r.rule(chainOwn, "source is inside", r.inside(r.saddr), next),
		r.rule(chainOwn, "masquerade as for other machines", outside(), r.destination(r.address()),
			seq(nfnl.Lookup(SetMasquerade, nfnl.R(rKey))), masquerade, next),
		r.rule(chainOwn, "ClusterIP", seq(r.load(r.daddr, 0), nfnl.Lookup(SetVIP, nfnl.R(0))), next),
		r.rule(chainOwn, "external address", masquerade, next),
	}
}

// postrouting gives translated connections an address of the node as their source, where that is necessary. It clears
// the mark, because a tunnel would pass it on to the outer packet.
func (r Table) postrouting() []nfnl.Rule {
	pair := seq(r.load(r.saddr, 0), r.load(r.daddr, r.words), nfnl.Lookup(SetHairpin, nfnl.R(0)))
	source := func(key uint32) []nfnl.Expr {
		return seq(nfnl.Immediate(nfnl.R(0), nfnl.NativeU32(key)), nfnl.LookupMap(SetNode, nfnl.R(0), nfnl.R(r.words)),
			nfnl.SNAT(r.ID, nfnl.R(r.words)))
	}

	return []nfnl.Rule{
		r.rule(chainPostrouting, "not translated",
			nfnl.MatchBits(nfnl.Ct(nfnl.CtStatus, nfnl.R(0)), nfnl.CtStatusDNAT, nfnl.Equal),
			seq(nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Return}))),
		r.rule(chainPostrouting, "masquerade",
			nfnl.MatchBits(nfnl.Meta(nfnl.MetaMark, nfnl.R(0)), MasqueradeMark, nfnl.NotEqual),
			setMark(0), decide(nfnl.Goto, chainSource)),
		r.rule(chainPostrouting, "to itself", pair, decide(nfnl.Goto, chainSource)),
		r.rule(chainSource, "pod link of minato up", nfnl.MatchMaxLengthName(nfnl.MetaOIFName, model.PodInterfacePrefix),
			source(nodeAddress)),
		r.rule(chainSource, "inside a node of minato up", r.inside(r.daddr), source(nodeInside)),
		r.rule(chainSource, "address of the outgoing link", seq(nfnl.Masquerade())),
	}
}
