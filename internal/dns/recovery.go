package dns

import "minato/internal/model"

// DryRun computes and renders the records of a Service, and changes nothing. It serves to find a plan that panics.
func (t *Table) DryRun(s *model.Service, n *model.Node) {
	z := t.tree.Load().zone
	r := z.recordsOf(s, n)
	for _, name := range r.names {
		renderName(name, z.ttl)
	}
	for _, p := range r.ptrs {
		(&addrEntry{string(p.addr.AsSlice()), []ptrName{p.storedForm(r.service)}}).appendPTR(nil, z, z.domain, maxMessageLen)
	}
}

// Reset builds the names again from the last published snapshot, after a phase has panicked.
func (t *Table) Reset() { t.SetOptions(t.tree.Load().zone.options) }
