//go:build linux

package kernel

import (
	"fmt"
	"math/rand/v2"

	"minato/internal/sys/nfnl"
)

// HoldNATHooks keeps the kernel translating open connections until Close, even if another process flushes the ruleset.
//
// Conntrack remembers each translation, but the kernel applies it only while some rule uses conntrack, and some chain
// has the type nat. An untranslated reply would reach a socket that does not exist, and reset its connection. So this
// method adds such a chain and rule, in a table that only this Applier can delete.
func (a *Applier) HoldNATHooks() error {
	a.mu.Lock()
	defer a.mu.Unlock()

	// During a handover, each of the two processes needs a table of its own.
	name := fmt.Sprintf("%s-hooks-%08x", a.cfg.Table, rand.Uint32())
	const chain = "input"

	b := nfnl.NewBatch()
	for _, t := range a.tables {
		b.AddTable(nfnl.Table{Family: t.ID, Name: name, Comment: "keeps open connections through a flush", Owned: true})
		b.AddChain(nfnl.Chain{
			Family:   t.ID,
			Table:    name,
			Name:     chain,
			Type:     "nat",
			Hook:     nfnl.Input,
			Priority: nfnl.PrioritySNAT,
		})

		isEstablished := nfnl.MatchBits(nfnl.Ct(nfnl.CtState, nfnl.R(0)), nfnl.CtStateEstablished, nfnl.NotEqual)
		b.AddRule(nfnl.Rule{Family: t.ID, Table: name, Chain: chain, Exprs: isEstablished})
	}

	if err := a.kernel.Commit(b); err != nil {
		return fmt.Errorf("create the table %s: %w", name, err)
	}
	return nil
}
