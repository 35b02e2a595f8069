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

// resyncTables reads all tables again. Afterwards all Services have to be planned again.
func (a *Applier) resyncTables() error {
	a.needsResync = true
	a.needsSweep = true
	a.node = nil
	a.lastSnapshot = nil
	return explainKernelError(a.kernel.runComparison(func() error {
		for _, t := range a.tables {
			if err := t.reloadFromKernel(); err != nil {
				return err
			}
		}
		a.needsResync = false
		return nil
	}))
}

// explainKernelError names the cause of an error that an old kernel or a missing module causes. The version alone decides
// nothing, because distributions add features to old kernels.
func explainKernelError(err error) error {
	var system unix.Utsname
	_ = unix.Uname(&system) // cannot fail
	release := unix.ByteSliceToString(system.Release[:])
	var refusal *nfnl.Error
	switch {
	case errors.As(err, &refusal) && refusal.Errno != unix.EPERM && version.IsOlder(release, version.MinimumKernel):
		return fmt.Errorf("this is Linux %s, but minato needs Linux %s or newer: %w", release, version.MinimumKernel, err)
	case nfnl.IsUnsupported(err):
		return fmt.Errorf("a kernel module of nf_tables may be missing; `minato doctor` on this machine names it: %w", err)
	}
	return err
}

// reloadFromKernel reads the table from the kernel, and creates it if it is missing. Afterwards no element is assigned to a
// Service.
func (t *table) reloadFromKernel() error {
	tables, err := t.kernel.Tables(t.ID)
	if err != nil {
		return err
	}

	i := slices.IndexFunc(tables, func(x nfnl.Table) bool { return x.Name == t.Name })
	t.outdated = i >= 0 && tables[i].Comment != t.VersionHash()
	before := t.state
	t.resetState()
	for k := range before.Frontends() { // another process may have deleted them
		t.onFrontendRemoved(k)
	}

	if t.outdated { // flows through frontends of the old version may have to end too
		return t.forEachElement(rules.SetService, func() {}, func(e rules.Element) { t.onFrontendRemoved(e.Key) }, func(nfnl.Element) {})
	}

	if i >= 0 {
		if err := t.loadElements(); err != nil {
			return err
		}
	}

	t.awaitingServices = true
	err = t.kernel.Elements(t.ID, t.Name, rules.SetServiceCIDRs, func() { t.awaitingServices = true },
		func(nfnl.Element) { t.awaitingServices = false })
	if err = ignoreMissing(err); err != nil {
		return err
	}
	return t.repairRules()
}

// loadElements fills the state from the kernel. It deletes elements that this program cannot have written.
func (t *table) loadElements() error {
	b := nfnl.NewBatch()
	for _, set := range rules.ServiceSets {
		var foreign []nfnl.Element
		restart := func() {
			foreign = nil
			t.state.ForEachElement(set, func(e rules.Element) { t.state.Apply(e, true) })
		}

		err := t.forEachElement(set, restart, func(e rules.Element) { t.state.Apply(e, false) },
			func(n nfnl.Element) {
				foreign = append(foreign, nfnl.Element{
					Key:      bytes.Clone(n.Key),
					KeyEnd:   bytes.Clone(n.KeyEnd),
					CatchAll: n.CatchAll,
				})
			})
		if err != nil {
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

// reserveAffinityIDs learns which endpoint ids are remembered for clients, because no other endpoint may get these ids.
// Packets change this set all the time, so a dump may be interrupted. That does no harm: each element that stays in the
// set appears in at least one of the attempts.
func (t *table) reserveAffinityIDs() error {
	err := t.kernel.Elements(t.ID, t.Name, rules.SetAffinity, func() {}, func(n nfnl.Element) {
		t.state.ReserveEndpointID(t.AffinityEndpoint(n))
	})
	if errors.Is(err, nfnl.ErrDumpInterrupted) {
		return nil
	}
	return ignoreMissing(err)
}

// repairRules restores the chains and rules that differ from the expected ones. It only forgets wrong class chains:
// they are created again when a frontend needs them.
func (t *table) repairRules() error {
	static, classes, err := t.findWrongRules()
	if err != nil {
		return err
	}

	for _, c := range classes {
		t.state.Apply(rules.Element{Set: rules.SetClass, Class: c}, true)
	}

	if len(static) == 0 && t.state.HasStaticElements() {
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

// findWrongRules compares the rules of each chain with the expected ones, by order and comment. It returns the static
// chains and the classes that differ.
func (t *table) findWrongRules() (static []string, classes []rules.Class, err error) {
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
	for _, c := range t.Chains() {
		if !slices.Contains(chains, c) || !slices.Equal(have[c.Name], want[c.Name]) {
			static = append(static, c.Name)
		}
	}

	t.state.ForEachElement(rules.SetClass, func(e rules.Element) {
		if c := e.Class; c != rules.RejectClass && c != rules.DropClass &&
			!slices.Equal(have[c.ChainName()], commentsByChain(t.ClassRules(c))[c.ChainName()]) {
			classes = append(classes, c)
		}
	})
	return static, classes, nil
}

func commentsByChain(rules []nfnl.Rule) map[string][]string {
	out := map[string][]string{}
	for _, r := range rules {
		out[r.Chain] = append(out[r.Chain], r.Comment)
	}
	return out
}
