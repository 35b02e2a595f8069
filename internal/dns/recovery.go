package dns

import "minato/internal/model"

// DryRun computes and renders the records of a Service, and changes nothing. It serves to find a plan that panics.
func (t *Table) DryRun(s *model.Service, n *model.Node) {
	z := t.tree.Load().zone
	r := z.recordsOf(s, n)
	for _, name := range r.names {
		render(name, z.ttl)
	}
	for _, p := range r.pointers {
		(&address{string(p.addr.AsSlice()), []ptrName{p.below(r.service)}}).appendPTR(nil, z, z.domain, maxMessage)
	}
}

// Reset builds the names again from the last published snapshot, after a phase has panicked.
func (t *Table) Reset() { t.SetOptions(t.tree.Load().zone.options) }
