//go:build linux

package doctor

import (
	"fmt"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// tryModules commits one rule for each kernel module that the rules of minato need, so that a missing one has a name.
func tryModules(ns netns.NS, families []nfnl.Family) (found []Feature) {
	c, err := nfnl.Open(ns)
	if err != nil {
		return []Feature{{"module nf_tables", err}}
	}
	defer c.Close()
	r := nfnl.R(0)
	for _, f := range families {
		suffix, addr := "_ipv4", make([]byte, 4)
		if f == nfnl.IPv6 {
			suffix, addr = "_ipv6", make([]byte, 16)
		}
		for _, m := range []struct {
			name, chain string
			rule        []nfnl.Expr
		}{
			{"nf_tables", "filter", []nfnl.Expr{nfnl.Counter()}},
			{"nft_ct", "filter", []nfnl.Expr{nfnl.Ct(nfnl.CtState, r)}},
			{"nft_numgen", "filter", []nfnl.Expr{nfnl.Random(2, r)}},
			{"nft_reject" + suffix, "filter", []nfnl.Expr{nfnl.RejectPort(f)}},
			{"nft_fib" + suffix, "filter", []nfnl.Expr{nfnl.DestinationType(r)}},
			{"nft_chain_nat", "nat", []nfnl.Expr{nfnl.Counter()}},
			{"nft_nat", "nat", []nfnl.Expr{nfnl.Immediate(r, addr), nfnl.SNAT(f, r)}},
			{"nft_masq", "nat", []nfnl.Expr{nfnl.Masquerade()}},
		} {
			chain := nfnl.Chain{Family: f, Table: "doctor", Name: m.name, Type: m.chain, Hook: nfnl.Input}
			if m.chain == "nat" {
				chain.Hook = nfnl.Postrouting
			}
			b := nfnl.NewBatch()
			b.AddTable(nfnl.Table{Family: f, Name: chain.Table})
			b.AddChain(chain)
			b.AddRule(nfnl.Rule{Family: f, Table: chain.Table, Chain: chain.Name, Exprs: m.rule})
			if err := c.Commit(b); err != nil {
				found = append(found, Feature{fmt.Sprintf("module %s (%s)", m.name, f), err})
			}
		}
		if err := c.Flows(f, unix.IPPROTO_UDP, func(nfnl.Flow) {}); err != nil {
			found = append(found, Feature{"module nf_conntrack_netlink", err})
		}
	}
	return found
}
