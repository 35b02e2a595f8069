//go:build linux

package kernel

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/dataplane/nftables/rules"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/version"
)

// resyncTables discards the recorded state and reloads all tables from the kernel. The next Program then plans all
// Services again.
func (a *Applier) resyncTables() error {
	a.needsResync = true
	a.mayHaveOrphans = true
	a.nodePlan = nil
	a.lastSnapshot = nil

	err := a.kernel.runComparison(func() error {
		for _, t := range a.tables {
			if err := t.reloadFromKernel(); err != nil {
				return err
			}
		}
		a.needsResync = false
		return nil
	})
	return explainKernelError(err)
}

// explainKernelError adds a hint to an error that an old kernel or a missing module probably caused. An old version is
// not an error by itself, because distributions backport features.
func explainKernelError(err error) error {
	var uname unix.Utsname
	_ = unix.Uname(&uname) // cannot fail
	release := unix.ByteSliceToString(uname.Release[:])

	var rejection *nfnl.Error
	switch {
	case errors.As(err, &rejection) && rejection.Errno != unix.EPERM && version.IsOlder(release, version.MinimumKernel):
		return fmt.Errorf("this is Linux %s, but minato needs Linux %s or newer: %w", release, version.MinimumKernel, err)
	case nfnl.IsUnsupported(err):
		return fmt.Errorf("a kernel module of nf_tables may be missing; `minato doctor` on this machine names it: %w", err)
	}
	return err
}

// reloadFromKernel replaces the recorded state with the kernel's elements. It creates the table if it is missing, and
// repairs its rules. Afterwards no element is assigned to a Service.
func (t *table) reloadFromKernel() error {
	tables, err := t.kernel.Tables(t.ID)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(tables, func(listed nfnl.Table) bool { return listed.Name == t.Name })
	exists := i >= 0
	// The table's comment identifies the version of its rules.
	t.isOutdated = exists && tables[i].Comment != t.VersionHash()

	previous := t.state
	t.resetState()
	// Another process may have deleted any known frontend. Report them all, so that their conntrack flows are checked.
	for key := range previous.Frontends() {
		t.onFrontendRemoved(key)
	}

	if t.isOutdated {
		// The frontends of the old version will be replaced, so their flows may become stale too.
		markRemoved := func(e rules.Element) { t.onFrontendRemoved(e.Key) }
		return t.forEachElement(rules.FrontendMap, func() {}, markRemoved, func(nfnl.Element) {})
	}

	if exists {
		if err := t.loadElements(); err != nil {
			return err
		}
	}
	if err := t.detectUnfinishedInitialSync(); err != nil {
		return err
	}
	return t.repairRules()
}

// detectUnfinishedInitialSync sets t.awaitsInitialSync from the kernel's table. The Service CIDRs are written last, so
// a table without them counts as incomplete.
func (t *table) detectUnfinishedInitialSync() error {
	t.awaitsInitialSync = true
	restart := func() { t.awaitsInitialSync = true }
	err := t.kernel.Elements(t.ID, t.Name, rules.ServiceCIDRSet, restart, func(nfnl.Element) {
		t.awaitsInitialSync = false
	})
	return ignoreENOENT(err)
}

// loadElements adds the kernel's elements to the recorded state. It deletes elements that minato cannot have written
// from the kernel.
func (t *table) loadElements() error {
	b := nfnl.NewBatch()
	for _, set := range rules.ServiceSets {
		// The kernel may interrupt a listing. restart then discards the partial result before the next attempt.
		var foreign []nfnl.Element
		restart := func() {
			foreign = nil
			t.state.ForEachElement(set, t.state.Delete)
		}
		// Collect the keys of elements that minato did not write, to delete them below.
		collectForeign := func(raw nfnl.Element) {
			foreign = append(foreign, nfnl.Element{
				Key:      bytes.Clone(raw.Key),
				KeyEnd:   bytes.Clone(raw.KeyEnd),
				CatchAll: raw.CatchAll,
			})
		}

		if err := t.forEachElement(set, restart, t.state.Add, collectForeign); err != nil {
			return err
		}
		b.DeleteElements(t.ID, t.Name, set, foreign...)
	}

	if err := t.reserveAffinityIDs(); err != nil {
		return err
	}

	if err := t.kernel.Commit(b); err != nil {
		return fmt.Errorf("delete foreign elements from table %s %s: %w", t.ID, t.Name, err)
	}
	return nil
}

// reserveAffinityIDs reserves the endpoint IDs that session affinity entries refer to, so that no other endpoint gets
// them. Packets change the affinity map all the time, so the dump may be interrupted. That does no harm: an entry that
// stays in the map appears in at least one of the attempts.
func (t *table) reserveAffinityIDs() error {
	err := t.kernel.Elements(t.ID, t.Name, rules.SessionAffinityMap, func() {}, func(raw nfnl.Element) {
		t.state.ReserveEndpointID(t.AffinityEndpoint(raw))
	})
	if errors.Is(err, nfnl.ErrDumpInterrupted) {
		return nil
	}
	return ignoreENOENT(err)
}

// repairRules restores the static chains and rules if they differ from the expected ones. A damaged class chain is only
// marked as missing, so that the next frontend that needs it recreates it.
func (t *table) repairRules() error {
	staticChains, classes, err := t.findWrongRules()
	if err != nil {
		return err
	}

	for _, class := range classes {
		t.state.Delete(rules.Element{Set: rules.ClassChainMap, Class: class})
	}
	if len(staticChains) == 0 && t.state.HasStaticElements() {
		return nil
	}

	b := nfnl.NewBatch()
	t.Install(b)
	if err := t.kernel.Commit(b); err != nil {
		return fmt.Errorf("install rules in table %s %s: %w", t.ID, t.Name, err)
	}

	t.state.AddStaticElements()
	return nil
}

// findWrongRules returns the static chains and the classes whose rules in the kernel differ from the expected ones. It
// compares only the order and the comments of the rules.
func (t *table) findWrongRules() (staticChains []string, classes []rules.Class, err error) {
	chains, err := t.kernel.Chains(t.ID, t.Name)
	if err != nil {
		return nil, nil, err
	}
	listed, err := t.listRules()
	if err != nil {
		return nil, nil, err
	}
	have := commentsByChain(listed)

	want := commentsByChain(t.StaticRules())
	for _, chain := range t.Chains() {
		if !slices.Contains(chains, chain) || !slices.Equal(have[chain.Name], want[chain.Name]) {
			staticChains = append(staticChains, chain.Name)
		}
	}

	t.state.ForEachElement(rules.ClassChainMap, func(e rules.Element) {
		if e.Class == rules.RejectClass || e.Class == rules.DropClass {
			return // these two use static chains, which were checked above
		}

		chain := e.Class.ChainName()
		want := commentsByChain(t.ClassRules(e.Class))
		if !slices.Equal(have[chain], want[chain]) {
			classes = append(classes, e.Class)
		}
	})
	return staticChains, classes, nil
}

// commentsByChain returns the comments of each chain's rules, in order.
func commentsByChain(rules []nfnl.Rule) map[string][]string {
	comments := map[string][]string{}
	for _, rule := range rules {
		comments[rule.Chain] = append(comments[rule.Chain], rule.Comment)
	}
	return comments
}
