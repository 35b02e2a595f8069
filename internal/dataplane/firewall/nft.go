//go:build linux

package firewall

import (
	"bytes"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
	"minato/internal/sys/xtables"
)

// nftFilter is the filter table of iptables-nft.
type nftFilter struct {
	*nfnl.Conn
	commit func(*nfnl.Batch) error
}

// ensureChains adds what the table of a family lacks.
func (n nftFilter) ensureChains(f nfnl.Family, all []acceptChain) error {
	b := nfnl.NewBatch()
	for _, o := range all {
		if err := n.ensureChain(b, f, o); err != nil {
			return err
		}
	}
	return n.commitBatch(f, b)
}

func (n nftFilter) commitBatch(f nfnl.Family, b *nfnl.Batch) error {
	if b.Len() == 0 {
		return nil
	}
	if err := n.commit(b); err != nil {
		return fmt.Errorf("change table %s %s of iptables-nft: %w", f, filterTable, err)
	}
	return nil
}

func (n nftFilter) ensureChain(b *nfnl.Batch, f nfnl.Family, o acceptChain) error {
	from, exists, err := n.Chain(f, filterTable, o.parent)
	if err != nil || !exists {
		return err
	}

	before, err := n.Rules(f, filterTable, o.parent)
	if err != nil || (!from.PolicyDrop && len(before) == 0) {
		return err
	}

	have, err := n.Rules(f, filterTable, o.name)
	if err != nil {
		return err
	}

	var jumps []string
	for _, r := range before {
		jumps = append(jumps, r.JumpTarget())
	}

	jumped := slices.Contains(jumps, o.name)
	if jumped && slices.EqualFunc(have, o.matches, ruleHasMatch) {
		return nil
	}

	b.AddChain(nfnl.Chain{Family: f, Table: filterTable, Name: o.name})
	b.FlushChain(f, filterTable, o.name)
	for _, m := range o.matches {
		r := nfnl.Rule{Family: f, Table: filterTable, Chain: o.name, Protocol: o.protocol}
		if o.protocol != 0 {
			r.Exprs = []nfnl.Expr{nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)),
				nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{o.protocol})}
		}
		r.Exprs = append(r.Exprs, m.Expr(), nfnl.Counter(), nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Accept}))
		b.AddRule(r)
	}

	jump := nfnl.Rule{
		Family: f,
		Table:  filterTable,
		Chain:  o.parent,
		Exprs:  []nfnl.Expr{nfnl.Counter(), nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Jump, Chain: o.name})},
	}

	switch at := jumpPosition(jumps); {
	case jumped:
	case at == 0:
		b.InsertRule(jump)
	default:
		b.AddRuleAfter(jump, before[at-1])
	}
	return nil
}

// ruleHasMatch reports whether a rule has a match. After iptables-restore has written the rule again, it may have native
// expressions instead; then it is replaced once more.
func ruleHasMatch(r nfnl.Rule, m xtables.Match) bool {
	return slices.ContainsFunc(r.Exprs, func(e nfnl.Expr) bool {
		return e.Name == "match" && nfnl.DecodeString(nfnl.Attr(e.Data, unix.NFTA_MATCH_NAME)) == m.Name &&
			bytes.Equal(nfnl.Attr(e.Data, unix.NFTA_MATCH_INFO), m.Info)
	})
}

func (n nftFilter) removeChains(f nfnl.Family) error {
	rules, err := n.Rules(f, filterTable, "")
	if err != nil {
		return err
	}

	b := nfnl.NewBatch()
	for _, o := range acceptChains(nil) {
		for _, r := range rules {
			if r.JumpTarget() == o.name {
				b.DeleteRule(r)
			}
		}
		if _, exists, err := n.Chain(f, filterTable, o.name); err != nil {
			return err
		} else if exists {
			b.FlushChain(f, filterTable, o.name)
			b.DeleteChain(f, filterTable, o.name)
		}
	}
	return n.commitBatch(f, b)
}
