//go:build linux

package firewall

import (
	"slices"

	"minato/internal/sys/xtables"
)

// ensureLegacyChains adds any missing chains, rules and jumps to the filter table of iptables-legacy.
func ensureLegacyChains(table *xtables.Table, chains []acceptChain) (changed bool) {
	for _, want := range chains {
		parent := table.Chain(want.builtInChain)
		if parent == nil {
			continue
		}
		if !table.HasDropPolicy(parent) && len(parent.Rules) == 0 {
			continue // an empty chain with policy ACCEPT blocks nothing
		}

		chain := table.AddChain(want.name)
		if !slices.EqualFunc(chain.Rules, want.matches, table.RuleHasMatch) {
			chain.Rules = nil
			for _, match := range want.matches {
				chain.Rules = append(chain.Rules, table.AcceptRule(want.protocol, match))
			}
			changed = true
		}

		var targets []string
		for _, rule := range parent.Rules {
			targets = append(targets, rule.JumpTarget)
		}
		if !slices.Contains(targets, want.name) {
			parent.Rules = slices.Insert(parent.Rules, jumpPosition(targets), table.JumpRule(want.name))
			changed = true
		}
	}
	return changed
}

// removeLegacyChains deletes our chains, and the jumps to them, from the filter table of iptables-legacy.
func removeLegacyChains(table *xtables.Table) (changed bool) {
	for _, ours := range acceptChains(nil) {
		if table.Chain(ours.name) != nil {
			changed = true
		}

		table.Chains = slices.DeleteFunc(table.Chains, func(c *xtables.Chain) bool { return c.Name == ours.name })
		for _, chain := range table.Chains {
			chain.Rules = slices.DeleteFunc(chain.Rules, func(r xtables.Rule) bool { return r.JumpTarget == ours.name })
		}
	}
	return changed
}
