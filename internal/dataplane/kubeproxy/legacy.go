//go:build linux

package kubeproxy

import (
	"errors"
	"slices"
	"time"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/xtables"
)

// listLegacyTables returns the tables of iptables-legacy in the calling thread's network namespace.
func listLegacyTables(family nfnl.Family) ([]*iptablesTable, error) {
	var tables []*iptablesTable
	for _, name := range tableNames {
		store := legacyStore{family: family, table: name}
		t := &iptablesTable{family: family, variant: "legacy", name: name, store: store}

		// The edit only reads the names of the chains, and changes nothing.
		err := store.editWithRetry(func(table *xtables.Table) (changed bool) {
			for _, chain := range table.Chains {
				t.chains = append(t.chains, chain.Name)
			}
			return false
		})
		if err != nil {
			return nil, err
		}
		tables = append(tables, t)
	}
	return tables, nil
}

// legacyStore is the ruleStore for a table of iptables-legacy.
type legacyStore struct {
	family nfnl.Family
	table  string
}

// editWithRetry calls xtables.Edit, and retries for up to ten seconds while another process holds the lock.
func (s legacyStore) editWithRetry(edit func(*xtables.Table) bool) error {
	deadline := time.Now().Add(10 * time.Second)
	for {
		err := xtables.Edit(netns.NS{}, s.family == nfnl.IPv6, s.table, edit)
		if !errors.Is(err, xtables.ErrBusy) || time.Now().After(deadline) {
			return err
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// editRules implements ruleStore. It reads and replaces the whole table.
func (s legacyStore) editRules(plan func([]iptablesRule) tableChange) (change tableChange, err error) {
	err = s.editWithRetry(func(table *xtables.Table) (changed bool) {
		change = plan(listLegacyRules(table))

		// A rule's ID is its index in the chain, so delete from the end.
		for _, rule := range slices.Backward(change.deletedRules) {
			chain := table.Chain(rule.chain)
			chain.Rules = slices.Delete(chain.Rules, int(rule.id), int(rule.id)+1)
		}

		table.Chains = slices.DeleteFunc(table.Chains, func(c *xtables.Chain) bool { return change.deletedChains[c.Name] })
		for _, chain := range table.Chains {
			if change.flushedChains[chain.Name] {
				chain.Rules = nil
			}
		}
		return len(change.deletedRules)+len(change.flushedChains) > 0
	})
	return change, err
}

// listLegacyRules returns the rules of all chains in a table of iptables-legacy. It checks comments only in the
// built-in chains.
func listLegacyRules(table *xtables.Table) []iptablesRule {
	var rules []iptablesRule
	for _, chain := range table.Chains {
		isBuiltIn := slices.Contains(builtInChains, chain.Name)
		for i, rule := range chain.Rules {
			rules = append(rules, iptablesRule{
				id:                  uint64(i),
				chain:               chain.Name,
				target:              rule.JumpTarget,
				hasKubeProxyComment: isBuiltIn && hasLegacyKubeProxyComment(table, rule),
			})
		}
	}
	return rules
}

// hasLegacyKubeProxyComment reports whether a rule of iptables-legacy has one of kubeProxyComments.
func hasLegacyKubeProxyComment(table *xtables.Table, rule xtables.Rule) bool {
	return slices.ContainsFunc(kubeProxyComments, func(comment string) bool {
		info := make([]byte, 256) // struct xt_comment_info
		copy(info, comment)
		return table.RuleHasMatch(rule, xtables.Match{Name: "comment", Info: info})
	})
}
