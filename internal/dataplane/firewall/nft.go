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

// nft is the filter table of iptables-nft.
type nft struct {
	*nfnl.Conn
	commit func(*nfnl.Batch) error
}

// open adds what the table of a family lacks.
func (n nft) open(f nfnl.Family, all []opening) error {
	b := nfnl.NewBatch()
	for _, o := range all {
		if err := n.openChain(b, f, o); err != nil {
			return err
		}
	}
	return n.apply(f, b)
}

func (n nft) apply(f nfnl.Family, b *nfnl.Batch) error {
	if b.Len() == 0 {
		return nil
	}
	if err := n.commit(b); err != nil {
		return fmt.Errorf("change table %s %s of iptables-nft: %w", f, filterTable, err)
	}
	return nil
}

func (n nft) openChain(b *nfnl.Batch, f nfnl.Family, o opening) error {
	from, exists, err := n.Chain(f, filterTable, o.from)
	if err != nil || !exists {
		return err
	}

	before, err := n.Rules(f, filterTable, o.from)
	if err != nil || (!from.PolicyDrop && len(before) == 0) {
		return err
	}

	have, err := n.Rules(f, filterTable, o.chain)
	if err != nil {
		return err
	}

	var jumps []string
	for _, r := range before {
		jumps = append(jumps, r.JumpTarget())
	}

	jumped := slices.Contains(jumps, o.chain)
	if jumped && slices.EqualFunc(have, o.accepts, matches) {
		return nil
	}

	b.AddChain(nfnl.Chain{Family: f, Table: filterTable, Name: o.chain})
	b.FlushChain(f, filterTable, o.chain)
	for _, m := range o.accepts {
		r := nfnl.Rule{Family: f, Table: filterTable, Chain: o.chain, Protocol: o.protocol}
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
		Chain:  o.from,
		Exprs:  []nfnl.Expr{nfnl.Counter(), nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Jump, Chain: o.chain})},
	}

	switch at := position(jumps); {
	case jumped:
	case at == 0:
		b.InsertRule(jump)
	default:
		b.AddRuleAfter(jump, before[at-1])
	}
	return nil
}

// matches reports whether a rule has a match. After iptables-restore has written the rule again, it may have native
// expressions instead; then it is replaced once more.
func matches(r nfnl.Rule, m xtables.Match) bool {
	return slices.ContainsFunc(r.Exprs, func(e nfnl.Expr) bool {
		return e.Name == "match" && nfnl.DecodeString(nfnl.Attr(e.Data, unix.NFTA_MATCH_NAME)) == m.Name &&
			bytes.Equal(nfnl.Attr(e.Data, unix.NFTA_MATCH_INFO), m.Info)
	})
}

func (n nft) remove(f nfnl.Family) error {
	rules, err := n.Rules(f, filterTable, "")
	if err != nil {
		return err
	}

	b := nfnl.NewBatch()
	for _, o := range openings(nil) {
		for _, r := range rules {
			if r.JumpTarget() == o.chain {
				b.DeleteRule(r)
			}
		}
		if _, exists, err := n.Chain(f, filterTable, o.chain); err != nil {
			return err
		} else if exists {
			b.FlushChain(f, filterTable, o.chain)
			b.DeleteChain(f, filterTable, o.chain)
		}
	}
	return n.apply(f, b)
}
