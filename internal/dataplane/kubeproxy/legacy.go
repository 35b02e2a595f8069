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

// listLegacyTables returns the tables of iptables-legacy in the thread's namespace.
func listLegacyTables(f nfnl.Family) (all []*iptablesTable, err error) {
	for _, name := range tableNames {
		s := legacyStore{f, name}
		t := &iptablesTable{family: f, variant: "legacy", name: name, store: s}
		all = append(all, t)
		if err := s.editWithRetry(func(x *xtables.Table) bool {
			for _, c := range x.Chains {
				t.chains = append(t.chains, c.Name)
			}
			return false
		}); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// legacyStore is a table of iptables-legacy.
type legacyStore struct {
	family nfnl.Family
	table  string
}

// editWithRetry is xtables.Edit, but waits for other programs.
func (s legacyStore) editWithRetry(edit func(*xtables.Table) bool) error {
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		err := xtables.Edit(netns.NS{}, s.family == nfnl.IPv6, s.table, edit)
		if !errors.Is(err, xtables.ErrBusy) || time.Now().After(deadline) {
			return err
		}
	}
}

func (s legacyStore) editRules(plan func([]iptablesRule) tableChange) (c tableChange, err error) {
	err = s.editWithRetry(func(x *xtables.Table) bool {
		var rules []iptablesRule
		for _, chain := range x.Chains {
			for i, r := range chain.Rules {
				commented := slices.Contains(builtInChains, chain.Name) && slices.ContainsFunc(kubeProxyComments, func(text string) bool {
					info := make([]byte, 256) // struct xt_comment_info
					copy(info, text)
					return x.RuleHasMatch(r, xtables.Match{Name: "comment", Info: info})
				})
				rules = append(rules, iptablesRule{id: uint64(i), chain: chain.Name, target: r.JumpTarget, hasKubeProxyComment: commented})
			}
		}

		c = plan(rules)
		for _, r := range slices.Backward(c.deletedRules) {
			chain := x.Chain(r.chain)
			chain.Rules = slices.Delete(chain.Rules, int(r.id), int(r.id)+1)
		}

		x.Chains = slices.DeleteFunc(x.Chains, func(chain *xtables.Chain) bool { return c.deletedChains[chain.Name] })
		for _, chain := range x.Chains {
			if c.flushedChains[chain.Name] {
				chain.Rules = nil
			}
		}
		return len(c.deletedRules)+len(c.flushedChains) > 0
	})
	return c, err
}
