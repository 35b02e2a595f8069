//go:build linux

package firewall

import (
	"slices"

	"minato/internal/sys/xtables"
)

// openLegacy adds what the filter table of iptables-legacy lacks.
func openLegacy(t *xtables.Table, all []opening) (changed bool) {
	for _, o := range all {
		from := t.Chain(o.from)
		if from == nil || (!t.HasDropPolicy(from) && len(from.Rules) == 0) {
			continue
		}

		if c := t.AddChain(o.chain); !slices.EqualFunc(c.Rules, o.accepts, t.RuleHasMatch) {
			c.Rules = nil
			changed = true
			for _, m := range o.accepts {
				c.Rules = append(c.Rules, t.AcceptRule(o.protocol, m))
			}
		}

		var jumps []string
		for _, r := range from.Rules {
			jumps = append(jumps, r.JumpTarget)
		}

		if !slices.Contains(jumps, o.chain) {
			from.Rules = slices.Insert(from.Rules, position(jumps), t.JumpRule(o.chain))
			changed = true
		}
	}
	return changed
}

func removeLegacy(t *xtables.Table) (changed bool) {
	for _, o := range openings(nil) {
		changed = changed || t.Chain(o.chain) != nil
		t.Chains = slices.DeleteFunc(t.Chains, func(c *xtables.Chain) bool { return c.Name == o.chain })
		for _, c := range t.Chains {
			c.Rules = slices.DeleteFunc(c.Rules, func(r xtables.Rule) bool { return r.JumpTarget == o.chain })
		}
	}
	return changed
}
