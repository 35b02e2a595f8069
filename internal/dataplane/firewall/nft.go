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

// nftFilter edits the filter table of iptables-nft. It reads through Conn and writes through commit.
type nftFilter struct {
	*nfnl.Conn
	commit func(*nfnl.Batch) error
}

// ensureChains adds any missing chains, rules and jumps to the filter table of one IP family, in one transaction.
func (n nftFilter) ensureChains(family nfnl.Family, chains []acceptChain) error {
	b := nfnl.NewBatch()
	for _, chain := range chains {
		if err := n.ensureChain(b, family, chain); err != nil {
			return err
		}
	}
	return n.commitBatch(family, b)
}

func (n nftFilter) commitBatch(family nfnl.Family, b *nfnl.Batch) error {
	if b.Len() == 0 {
		return nil
	}
	if err := n.commit(b); err != nil {
		return fmt.Errorf("change table %s %s of iptables-nft: %w", family, filterTable, err)
	}
	return nil
}

// ensureChain adds the operations to b that write one of our chains and the jump to it, unless both are already
// correct.
func (n nftFilter) ensureChain(b *nfnl.Batch, family nfnl.Family, want acceptChain) error {
	parent, exists, err := n.Chain(family, filterTable, want.builtInChain)
	if err != nil || !exists {
		return err
	}
	parentRules, err := n.Rules(family, filterTable, want.builtInChain)
	if err != nil {
		return err
	}
	if !parent.PolicyDrop && len(parentRules) == 0 {
		return nil // an empty chain with policy ACCEPT blocks nothing
	}

	currentRules, err := n.Rules(family, filterTable, want.name)
	if err != nil {
		return err
	}

	var targets []string
	for _, rule := range parentRules {
		targets = append(targets, rule.JumpTarget())
	}
	hasJump := slices.Contains(targets, want.name)
	if hasJump && slices.EqualFunc(currentRules, want.matches, ruleHasMatch) {
		return nil
	}

	writeChain(b, family, want)
	if hasJump {
		return nil
	}

	// Add the jump at the top of the built-in chain, or after the jumps of NetworkPolicy engines.
	jump := nfnl.Rule{
		Family: family,
		Table:  filterTable,
		Chain:  want.builtInChain,
		Exprs:  []nfnl.Expr{nfnl.Counter(), nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Jump, Chain: want.name})},
	}
	if position := jumpPosition(targets); position == 0 {
		b.InsertRule(jump)
	} else {
		b.AddRuleAfter(jump, parentRules[position-1])
	}
	return nil
}

// writeChain adds the operations to b that create one of our chains, or replace its rules.
func writeChain(b *nfnl.Batch, family nfnl.Family, chain acceptChain) {
	b.AddChain(nfnl.Chain{Family: family, Table: filterTable, Name: chain.name})
	b.FlushChain(family, filterTable, chain.name)

	for _, match := range chain.matches {
		rule := nfnl.Rule{Family: family, Table: filterTable, Chain: chain.name, Protocol: chain.protocol}
		if chain.protocol != 0 {
			rule.Exprs = []nfnl.Expr{
				nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)),
				nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{chain.protocol}),
			}
		}
		accept := nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Accept})
		rule.Exprs = append(rule.Exprs, match.Expr(), nfnl.Counter(), accept)
		b.AddRule(rule)
	}
}

// ruleHasMatch reports whether a rule contains an xtables match. If iptables-restore has converted the match to native
// nftables expressions, it returns false, and the rule is simply written again.
func ruleHasMatch(rule nfnl.Rule, match xtables.Match) bool {
	return slices.ContainsFunc(rule.Exprs, func(e nfnl.Expr) bool {
		if e.Name != "match" {
			return false
		}
		name := nfnl.DecodeString(nfnl.Attr(e.Data, unix.NFTA_MATCH_NAME))
		return name == match.Name && bytes.Equal(nfnl.Attr(e.Data, unix.NFTA_MATCH_INFO), match.Info)
	})
}

// removeChains deletes our chains, and the jumps to them, from the filter table of one IP family.
func (n nftFilter) removeChains(family nfnl.Family) error {
	rules, err := n.Rules(family, filterTable, "")
	if err != nil {
		return err
	}

	b := nfnl.NewBatch()
	for _, ours := range acceptChains(nil) {
		for _, rule := range rules {
			if rule.JumpTarget() == ours.name {
				b.DeleteRule(rule)
			}
		}

		_, exists, err := n.Chain(family, filterTable, ours.name)
		if err != nil {
			return err
		}
		if exists {
			b.FlushChain(family, filterTable, ours.name)
			b.DeleteChain(family, filterTable, ours.name)
		}
	}
	return n.commitBatch(family, b)
}
