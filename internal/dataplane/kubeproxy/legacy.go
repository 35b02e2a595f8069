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

// legacyTables returns the tables of iptables-legacy in the thread's namespace.
func legacyTables(f nfnl.Family) (all []*table, err error) {
	for _, name := range tableNames {
		s := legacyStore{f, name}
		t := &table{family: f, kind: "legacy", name: name, store: s}
		all = append(all, t)
		if err := s.open(func(x *xtables.Table) bool {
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

// open is xtables.Edit, but waits for other programs.
func (s legacyStore) open(edit func(*xtables.Table) bool) error {
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		err := xtables.Edit(netns.NS{}, s.family == nfnl.IPv6, s.table, edit)
		if !errors.Is(err, xtables.ErrBusy) || time.Now().After(deadline) {
			return err
		}
	}
}

func (s legacyStore) edit(plan func([]rule) change) (c change, err error) {
	err = s.open(func(x *xtables.Table) bool {
		var rules []rule
		for _, chain := range x.Chains {
			for i, r := range chain.Rules {
				commented := slices.Contains(builtIn, chain.Name) && slices.ContainsFunc(comments, func(text string) bool {
					info := make([]byte, 256) // struct xt_comment_info
					copy(info, text)
					return x.RuleHasMatch(r, xtables.Match{Name: "comment", Info: info})
				})
				rules = append(rules, rule{id: uint64(i), chain: chain.Name, target: r.JumpTarget, commented: commented})
			}
		}

		c = plan(rules)
		for _, r := range slices.Backward(c.rules) {
			chain := x.Chain(r.chain)
			chain.Rules = slices.Delete(chain.Rules, int(r.id), int(r.id)+1)
		}

		x.Chains = slices.DeleteFunc(x.Chains, func(chain *xtables.Chain) bool { return c.deleted[chain.Name] })
		for _, chain := range x.Chains {
			if c.flushed[chain.Name] {
				chain.Rules = nil
			}
		}
		return len(c.rules)+len(c.flushed) > 0
	})
	return c, err
}
