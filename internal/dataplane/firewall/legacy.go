//go:build linux

package firewall

import (
	"slices"

	"minato/internal/sys/xtables"
)

// ensureLegacyChains adds what the filter table of iptables-legacy lacks.
func ensureLegacyChains(t *xtables.Table, all []acceptChain) (changed bool) {
	for _, o := range all {
		from := t.Chain(o.parent)
		if from == nil || (!t.HasDropPolicy(from) && len(from.Rules) == 0) {
			continue
		}

		if c := t.AddChain(o.name); !slices.EqualFunc(c.Rules, o.matches, t.RuleHasMatch) {
			c.Rules = nil
			changed = true
			for _, m := range o.matches {
				c.Rules = append(c.Rules, t.AcceptRule(o.protocol, m))
			}
		}

		var jumps []string
		for _, r := range from.Rules {
			jumps = append(jumps, r.JumpTarget)
		}

		if !slices.Contains(jumps, o.name) {
			from.Rules = slices.Insert(from.Rules, jumpPosition(jumps), t.JumpRule(o.name))
			changed = true
		}
	}
	return changed
}

func removeLegacyChains(t *xtables.Table) (changed bool) {
	for _, o := range acceptChains(nil) {
		changed = changed || t.Chain(o.name) != nil
		t.Chains = slices.DeleteFunc(t.Chains, func(c *xtables.Chain) bool { return c.Name == o.name })
		for _, c := range t.Chains {
			c.Rules = slices.DeleteFunc(c.Rules, func(r xtables.Rule) bool { return r.JumpTarget == o.name })
		}
	}
	return changed
}
