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

// Diff lists the differences between the kernel and the programmed state, such as "missing in ip minato: ep 1:
// 10.244.1.2:8080 (default/web)". It reads every element and changes nothing.
func (a *Applier) Diff(ctx context.Context) ([]string, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.diffTables(ctx)
}

// DetectDrift checks whether another process has changed the tables. If so, it logs the differences, and the next
// Program repairs them. Usually this costs one small request, because the generation number of the namespace's ruleset
// shows whether another process has committed anything. Every half hour, the tables are compared regardless.
func (a *Applier) DetectDrift(ctx context.Context) (differs bool, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.needsResync || a.hasOutdatedTable() {
		return false, nil // the next Program reads or writes everything anyway
	}
	due, err := a.kernel.isComparisonDue()
	if err != nil || !due {
		return false, err
	}

	var diffs []string
	err = a.kernel.runComparison(func() (err error) {
		diffs, err = a.diffTables(ctx)
		return err
	})
	if err != nil || len(diffs) == 0 {
		return false, err
	}

	a.metrics.driftRepairs.Inc()
	const maxLogged = 10
	for _, diff := range diffs[:min(maxLogged, len(diffs))] {
		a.cfg.Log.Warn("nftables are not as they were programmed and are repaired", "namespace", a.cfg.Netns.String(),
			"difference", diff, "differences", len(diffs))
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

// formatDifference formats one entry of Diff. kind is "missing", "extra" or "changed".
func (t *table) formatDifference(kind, what string) string {
	return fmt.Sprintf("%s in %s %s: %s", kind, t.ID, t.Name, what)
}

func (t *table) diffTable() ([]string, error) {
	if t.isOutdated {
		return []string{t.formatDifference("changed", "rules of another version, until the first complete snapshot")}, nil
	}

	staticChains, classes, err := t.findWrongRules()
	if err != nil {
		return nil, err
	}

	var diffs []string
	for _, chain := range staticChains {
		diffs = append(diffs, t.formatDifference("changed", "rules of chain "+chain))
	}
	for _, class := range classes {
		diffs = append(diffs, t.formatDifference("changed", "rules of chain "+class.ChainName()))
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

// compareNodeSet reports whether one of the rules.NodeSets has the expected elements in the kernel, and whether it
// currently has a catch-all element.
func (t *table) compareNodeSet(set rules.SetName) (same, hasCatchAll bool, err error) {
	if t.nodeElements == nil {
		return true, false, nil // nothing was written yet, so there is nothing to compare
	}

	format := func(e nfnl.Element) string {
		return fmt.Sprintf("%x %x %t %t", e.Key, e.Data, e.CatchAll, e.IntervalEnd)
	}

	var have []string
	restart := func() {
		have = have[:0]
		hasCatchAll = false
	}
	err = t.kernel.Elements(t.ID, t.Name, set, restart, func(e nfnl.Element) {
		have = append(have, format(e))
		hasCatchAll = hasCatchAll || e.CatchAll
	})

	var want []string
	for _, e := range t.nodeElements[set] {
		want = append(want, format(e))
	}

	slices.Sort(have)
	slices.Sort(want)
	return slices.Equal(have, want), hasCatchAll, ignoreENOENT(err)
}

// diffSet compares one of the rules.ServiceSets in the kernel with the programmed state. It first compares sums of
// hashes, which needs no memory, and compares single elements only if the sums differ.
func (t *table) diffSet(set rules.SetName) ([]string, error) {
	seed := maphash.MakeSeed()

	// An element is foreign if minato cannot have written it.
	var kernelSum uint64
	var hasForeign bool
	restart := func() {
		kernelSum = 0
		hasForeign = false
	}
	addHash := func(e rules.Element) { kernelSum += maphash.Comparable(seed, e) }
	markForeign := func(nfnl.Element) { hasForeign = true }
	if err := t.forEachElement(set, restart, addHash, markForeign); err != nil {
		return nil, err
	}

	var stateSum uint64
	t.state.ForEachElement(set, func(e rules.Element) { stateSum += maphash.Comparable(seed, e) })

	if kernelSum == stateSum && !hasForeign {
		return nil, nil
	}
	return t.listDifferences(set)
}

// listDifferences returns the missing, changed and extra elements of a set in the kernel, sorted.
func (t *table) listDifferences(set rules.SetName) ([]string, error) {
	var inKernel map[rules.Element]rules.Element // by key
	var diffs []string
	restart := func() {
		inKernel = map[rules.Element]rules.Element{}
		diffs = nil
	}
	store := func(e rules.Element) { inKernel[e.KeyOnly()] = e }
	reportForeign := func(raw nfnl.Element) {
		diffs = append(diffs, t.formatDifference("extra", fmt.Sprintf("%s %x: %x", set, raw.Key, raw.Data)))
	}
	if err := t.forEachElement(set, restart, store, reportForeign); err != nil {
		return nil, err
	}

	// Remove each expected element from inKernel, so that only the extra ones remain.
	ownerOf := t.state.OwnerLookup()
	t.state.ForEachElement(set, func(want rules.Element) {
		have, exists := inKernel[want.KeyOnly()]
		delete(inKernel, want.KeyOnly())
		if have == want {
			return
		}

		diff := t.formatDifference("missing", want.String())
		if exists {
			diff = t.formatDifference("changed", fmt.Sprintf("%s, should be %s", have, want))
		}
		if owner := ownerOf(want); owner != (model.ServiceName{}) {
			diff += fmt.Sprintf(" (%s)", owner)
		}
		diffs = append(diffs, diff)
	})

	for _, e := range inKernel {
		diffs = append(diffs, t.formatDifference("extra", e.String()))
	}

	slices.Sort(diffs)
	return diffs, nil
}
