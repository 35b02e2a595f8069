//go:build linux

package kernel

import (
	"context"
	"fmt"
	"hash/maphash"
	"slices"

	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// Diff lists where the kernel differs from what was programmed, such as "missing in ip minato: ep 1: 10.244.1.2:8080
// (default/web)". It reads every element and changes nothing.
func (a *Applier) Diff(ctx context.Context) ([]string, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.diffTables(ctx)
}

// DetectDrift checks whether another process has changed the tables. If so, it logs the differences, and the next
// Program repairs them. Usually this costs one small request: the generation of the namespace's ruleset shows whether
// another process has committed anything. Every half hour, Observe compares the tables in any case.
func (a *Applier) DetectDrift(ctx context.Context) (differs bool, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.needsResync || a.hasOutdatedTable() {
		return false, nil // the next Program reads or writes everything anyway
	}
	if due, err := a.kernel.isComparisonDue(); err != nil || !due {
		return false, err
	}

	var found []string
	if err := a.kernel.runComparison(func() (err error) {
		found, err = a.diffTables(ctx)
		return err
	}); err != nil || len(found) == 0 {
		return false, err
	}

	a.metrics.repairs.Inc()
	const shown = 10
	for _, d := range found[:min(shown, len(found))] {
		a.cfg.Log.Warn("nftables are not as they were programmed and are repaired", "namespace", a.cfg.Netns.String(),
			"difference", d, "differences", len(found))
	}
	return true, a.resyncTables()
}

func (a *Applier) diffTables(ctx context.Context) (diffs []string, err error) {
	for _, t := range a.tables {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		tableDiffs, err := t.diffTable()
		if err != nil {
			return nil, err
		}
		diffs = append(diffs, tableDiffs...)
	}
	return diffs, nil
}

// formatDifference describes one place. kind is "missing", "extra" or "changed".
func (t *table) formatDifference(kind, what string) string {
	return fmt.Sprintf("%s in %s %s: %s", kind, t.ID, t.Name, what)
}

func (t *table) diffTable() (diffs []string, err error) {
	if t.outdated {
		return []string{t.formatDifference("changed", "rules of another version, until the first complete snapshot")}, nil
	}

	static, classes, err := t.findWrongRules()
	if err != nil {
		return nil, err
	}

	for _, c := range static {
		diffs = append(diffs, t.formatDifference("changed", "rules of chain "+c))
	}

	for _, c := range classes {
		diffs = append(diffs, t.formatDifference("changed", "rules of chain "+c.ChainName()))
	}

	for _, set := range rules.NodeSets {
		same, _, err := t.compareNodeSet(set)
		if err != nil {
			return nil, err
		}
		if !same {
			diffs = append(diffs, t.formatDifference("changed", "set "+set))
		}
	}

	for _, set := range rules.ServiceSets {
		setDiffs, err := t.diffSet(set)
		if err != nil {
			return nil, err
		}
		diffs = append(diffs, setDiffs...)
	}
	return diffs, nil
}

// compareNodeSet compares a set that is always written as a whole, and reports whether it has a catch-all element now.
func (t *table) compareNodeSet(set rules.SetName) (same, catchAll bool, err error) {
	if t.nodeElements == nil {
		return true, false, nil // not written yet
	}

	raw := func(e nfnl.Element) string {
		return fmt.Sprintf("%x %x %t %t", e.Key, e.Data, e.CatchAll, e.IntervalEnd)
	}

	var have, want []string
	err = t.kernel.Elements(t.ID, t.Name, set, func() {
		have = have[:0]
		catchAll = false
	},
		func(e nfnl.Element) {
			have = append(have, raw(e))
			catchAll = catchAll || e.CatchAll
		})

	for _, e := range t.nodeElements[set] {
		want = append(want, raw(e))
	}

	slices.Sort(have)
	slices.Sort(want)
	return slices.Equal(have, want), catchAll, ignoreMissing(err)
}

// diffSet first compares sums of hashes, which takes no memory. It compares elements only if the sums differ.
func (t *table) diffSet(set rules.SetName) ([]string, error) {
	seed := maphash.MakeSeed()
	var have, want uint64
	foreign := 0
	err := t.forEachElement(set, func() {
		have = 0
		foreign = 0
	},
		func(e rules.Element) { have += maphash.Comparable(seed, e) }, func(nfnl.Element) { foreign++ })
	if err != nil {
		return nil, err
	}

	t.state.ForEachElement(set, func(e rules.Element) { want += maphash.Comparable(seed, e) })
	if have == want && foreign == 0 {
		return nil, nil
	}
	return t.listDifferences(set)
}

func (t *table) listDifferences(set rules.SetName) ([]string, error) {
	var kernel map[rules.Element]rules.Element
	var out []string
	err := t.forEachElement(set, func() {
		kernel = map[rules.Element]rules.Element{}
		out = nil
	},
		func(e rules.Element) { kernel[e.KeyOnly()] = e },
		func(n nfnl.Element) {
			out = append(out, t.formatDifference("extra", fmt.Sprintf("%s %x: %x", set, n.Key, n.Data)))
		})
	if err != nil {
		return nil, err
	}

	owner := t.state.OwnerLookup()
	t.state.ForEachElement(set, func(want rules.Element) {
		have, ok := kernel[want.KeyOnly()]
		delete(kernel, want.KeyOnly())
		d := t.formatDifference("missing", want.String())
		switch {
		case have == want:
			return
		case ok:
			d = t.formatDifference("changed", fmt.Sprintf("%s, should be %s", have, want))
		}
		if o := owner(want); o != (model.ServiceName{}) {
			d += fmt.Sprintf(" (%s)", o)
		}
		out = append(out, d)
	})

	for _, e := range kernel {
		out = append(out, t.formatDifference("extra", e.String()))
	}

	slices.Sort(out)
	return out, nil
}
