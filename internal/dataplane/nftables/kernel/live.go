//go:build linux

package kernel

import (
	"errors"

	"golang.org/x/sys/unix"

	"minato/internal/dataplane/nftables/rules"
	"minato/internal/sys/nfnl"
)

// tableReader reads a table directly from the kernel. It keeps no state, so it may be used at any time.
type tableReader struct {
	rules.Table
	kernel Kernel
}

// forEachElement calls yield for each element of a set, or yieldForeign if minato cannot have written the element. If
// the set changes during the listing, it calls restart and starts over.
func (r tableReader) forEachElement(
	set rules.SetName, restart func(), yield func(rules.Element), yieldForeign func(nfnl.Element),
) error {
	enc := rules.Encoder{Family: r.Family}
	err := r.kernel.Elements(r.ID, r.Name, set, restart, func(raw nfnl.Element) {
		if e, ok := enc.Decode(set, raw); ok {
			yield(e)
		} else {
			yieldForeign(raw)
		}
	})
	return ignoreENOENT(err)
}

// ignoreENOENT returns nil if err is ENOENT, so that a missing set counts as empty. The set will be created together
// with the rules.
func ignoreENOENT(err error) error {
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}

func (r tableReader) listRules() ([]nfnl.Rule, error) {
	listed, err := r.kernel.Rules(r.ID, r.Name, "")
	return listed, ignoreENOENT(err)
}

// getRawElement fetches the element with e's key from the kernel, without decoding it.
func (r tableReader) getRawElement(e rules.Element) (raw nfnl.Element, ok bool, err error) {
	enc := rules.Encoder{Family: r.Family}
	return r.kernel.Element(r.ID, r.Name, e.Set, enc.EncodeKey(e).Key)
}

// getElement fetches and decodes the element with e's key. It returns the zero element and false if there is none.
func (r tableReader) getElement(e rules.Element) (rules.Element, bool, error) {
	raw, ok, err := r.getRawElement(e)
	if err != nil || !ok {
		return rules.Element{}, false, err
	}

	enc := rules.Encoder{Family: r.Family}
	e, ok = enc.Decode(e.Set, raw)
	return e, ok, nil
}
