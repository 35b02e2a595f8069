//go:build linux

package nodes

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// findBlocking names the forward chains of other programs that certainly drop the pods' connections: their policy is
// drop, and none of their rules may accept such a connection. Only their owner may change them.
func (w firewall) findBlocking(context.Context) (found []Finding, err error) {
	for _, b := range w.borders {
		chains, err := w.dropping(b, nfnl.Forward)
		if err != nil {
			return nil, err
		}
		for _, ch := range chains {
			rules, err := w.nft.Rules(ch.Family, ch.Table, ch.Name)
			if err != nil {
				return nil, err
			}
			if slices.ContainsFunc(rules, b.mayAccept) {
				continue
			}
			f := Finding{Broken: true, Cuts: PodsToOutside | LANToServices, Text: fmt.Sprintf(
				"the chain %s of the nftables table %s %s drops forwarded packets, so pods do not reach the outside; run: %s",
				ch.Name, ch.Family, ch.Table, b.notice(nfnl.Table{Family: ch.Family, Name: ch.Table}, ch.Name).Command)}
			if !slices.Contains(found, f) {
				found = append(found, f)
			}
		}
	}
	return found, nil
}

// dropping lists the base chains at a hook whose policy is drop, except those of iptables, which get our rules.
func (w firewall) dropping(b border, hook nfnl.Hook) (all []nfnl.Chain, err error) {
	for _, family := range []nfnl.Family{b.nft(), nfnl.Inet} {
		chains, err := w.nft.AllChains(family)
		if err != nil {
			return nil, err
		}
		for _, ch := range chains {
			opened := family != nfnl.Inet && ch.Table == filterTable &&
				slices.Contains([]string{inputChain, forwardChain, outputChain}, ch.Name)
			if ch.Drops && ch.Hook == hook && !opened {
				all = append(all, ch)
			}
		}
	}
	return all, nil
}

// mayAccept reports whether a rule may accept a new connection of a pod. In doubt, it may.
func (b border) mayAccept(r nfnl.Rule) bool {
	const stateNew = 1 << 3
	link := b.link
	if b.onHost != nil {
		link = podLinkPrefix
	}
	value := func(e nfnl.Expr, kind uint16) []byte { v, _ := nfnl.DecodeData(nfnl.Attr(e.Data, kind)); return v }
	is := func(i int, name string, kind uint16, want uint32) bool {
		return i < len(r.Exprs) && r.Exprs[i].Name == name && nfnl.U32(nfnl.Attr(r.Exprs[i].Data, kind)) == want
	}
	for i, e := range r.Exprs {
		switch {
		case is(i, "meta", unix.NFTA_META_KEY, unix.NFT_META_IIFNAME) && is(i+1, "cmp", unix.NFTA_CMP_OP, unix.NFT_CMP_EQ):
			name := value(r.Exprs[i+1], unix.NFTA_CMP_DATA)
			if !bytes.HasPrefix(name, []byte(link)) && !bytes.HasPrefix([]byte(link), name) {
				return false
			}
		case is(i, "ct", unix.NFTA_CT_KEY, unix.NFT_CT_STATE) && is(i+2, "cmp", unix.NFTA_CMP_OP, unix.NFT_CMP_NEQ):
			if mask := value(r.Exprs[i+1], unix.NFTA_BITWISE_MASK); len(mask) == 4 && (mask[0]|mask[3])&stateNew == 0 {
				return false
			}
		case e.Name == "immediate":
			if _, v := nfnl.DecodeData(nfnl.Attr(e.Data, unix.NFTA_IMMEDIATE_DATA)); v != nil {
				return v.Code != nfnl.Drop
			}
		case e.Name == "lookup" && nfnl.Attr(e.Data, unix.NFTA_LOOKUP_DREG) != nil, e.Name == "queue":
			return true
		}
	}
	return false
}
