//go:build linux

package nfnl_test

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
	"minato/test/kit/nfnltest"
)

func TestMemoryRefusesALookupInAMapThatLoadsNothing(t *testing.T) {
	c := nfnltest.New()
	set := numbers(t, c)
	add := func(lookup nfnl.Expr) error {
		return commit(t, c, func(b *nfnl.Batch) {
			b.AddChain(nfnl.Chain{Family: nfnl.IPv4, Table: table, Name: "c"})
			b.AddRule(nfnl.Rule{Family: nfnl.IPv4, Table: table, Chain: "c",
				Exprs: []nfnl.Expr{nfnl.Immediate(nfnl.R(0), nfnl.NativeU32(1)), lookup}})
		})
	}
	if err := add(nfnl.Lookup(set.Name, nfnl.R(0))); !errors.Is(err, unix.EINVAL) {
		t.Errorf("without a register for the data: %v, want EINVAL as from Linux 6.1", err)
	}
	if err := add(nfnl.LookupMap(set.Name, nfnl.R(0), nfnl.R(1))); err != nil {
		t.Errorf("with a register: %v", err)
	}
}

func TestMemoryLosesACatchAllThatIsFlushedAndAddedInOneBatch(t *testing.T) {
	for _, deleteFirst := range []bool{false, true} {
		c := nfnltest.New()
		set := numbers(t, c)
		catchAll := nfnl.Element{CatchAll: true, Data: nfnl.NativeU32(1)}
		add := func(b *nfnl.Batch) { b.AddElements(set.Family, table, set.Name, catchAll) }
		err := errors.Join(commit(t, c, add), commit(t, c, func(b *nfnl.Batch) {
			if deleteFirst {
				b.DeleteElements(set.Family, table, set.Name, nfnl.Element{CatchAll: true})
			}
			b.FlushSet(set.Family, table, set.Name)
			add(b)
		}))
		if n, _, _ := c.Count(set.Family, table, set.Name); err != nil || (n == 1) != deleteFirst {
			t.Errorf("deleted first: %t; the set has %d elements: %v", deleteFirst, n, err)
		}
	}
}
