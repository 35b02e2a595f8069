//go:build linux

package kernel

import (
	"errors"

	"golang.org/x/sys/unix"

	"minato/internal/dataplane/nftables/rules"
	"minato/internal/sys/nfnl"
)

// live reads a table as the kernel has it now. It records nothing, so it may be used at any time.
type live struct {
	rules.Table
	kernel Kernel
}

// each calls yield for each element of a set. Elements that this program cannot have written go to foreign. If the set
// changes meanwhile, each calls restart and begins again.
func (l live) each(set rules.SetName, restart func(), yield func(rules.Element), foreign func(nfnl.Element)) error {
	enc := rules.Encoder{Family: l.Family}
	err := l.kernel.Elements(l.ID, l.Name, set, restart, func(n nfnl.Element) {
		if e, ok := enc.Decode(set, n); ok {
			yield(e)
		} else {
			foreign(n)
		}
	})
	return ignoreMissing(err)
}

// ignoreMissing treats a missing set as an empty one. The set is created together with the rules.
func ignoreMissing(err error) error {
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}

// listRules lists the rules of all chains.
func (l live) listRules() ([]nfnl.Rule, error) {
	listed, err := l.kernel.Rules(l.ID, l.Name, "")
	return listed, ignoreMissing(err)
}

// raw returns the element with e's key as the kernel encodes it.
func (l live) raw(e rules.Element) (n nfnl.Element, ok bool, err error) {
	enc := rules.Encoder{Family: l.Family}
	return l.kernel.Element(l.ID, l.Name, e.Set, enc.EncodeKey(e).Key)
}

// one returns the element with e's key, or the zero element if there is none.
func (l live) one(e rules.Element) (rules.Element, bool, error) {
	n, ok, err := l.raw(e)
	if err != nil || !ok {
		return rules.Element{}, false, err
	}
	enc := rules.Encoder{Family: l.Family}
	e, ok = enc.Decode(e.Set, n)
	return e, ok, nil
}
