//go:build linux

package kernel

import (
	"errors"

	"golang.org/x/sys/unix"

	"minato/internal/dataplane/nftables/rules"
	"minato/internal/sys/nfnl"
)

// tableReader reads a table as the kernel has it now. It records nothing, so it may be used at any time.
type tableReader struct {
	rules.Table
	kernel Kernel
}

// forEachElement calls yield for each element of a set. Elements that this program cannot have written go to foreign. If the set
// changes meanwhile, each calls restart and begins again.
func (r tableReader) forEachElement(set rules.SetName, restart func(), yield func(rules.Element), yieldForeign func(nfnl.Element)) error {
	enc := rules.Encoder{Family: r.Family}
	err := r.kernel.Elements(r.ID, r.Name, set, restart, func(raw nfnl.Element) {
		if e, ok := enc.Decode(set, raw); ok {
			yield(e)
		} else {
			yieldForeign(raw)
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
func (r tableReader) listRules() ([]nfnl.Rule, error) {
	listed, err := r.kernel.Rules(r.ID, r.Name, "")
	return listed, ignoreMissing(err)
}

// getRawElement returns the element with e's key as the kernel encodes it.
func (r tableReader) getRawElement(e rules.Element) (raw nfnl.Element, ok bool, err error) {
	enc := rules.Encoder{Family: r.Family}
	return r.kernel.Element(r.ID, r.Name, e.Set, enc.EncodeKey(e).Key)
}

// getElement returns the element with e's key, or the zero element if there is none.
func (r tableReader) getElement(e rules.Element) (rules.Element, bool, error) {
	raw, ok, err := r.getRawElement(e)
	if err != nil || !ok {
		return rules.Element{}, false, err
	}
	enc := rules.Encoder{Family: r.Family}
	e, ok = enc.Decode(e.Set, raw)
	return e, ok, nil
}
