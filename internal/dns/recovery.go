package dns

import "minato/internal/model"

// DryRun computes and renders the records of a Service without changing the table. After a panic, it helps to find the
// Service that caused it.
func (t *Table) DryRun(svc *model.Service, node *model.Node) {
	z := t.tree.Load().zone
	records := z.recordsOf(svc, node)
	for _, name := range records.names {
		renderName(name, z.ttl)
	}
	for _, ptr := range records.ptrs {
		entry := addrEntry{rawAddr: string(ptr.addr.AsSlice()), names: []ptrName{ptr.storedForm(records.serviceWireName)}}
		entry.appendPTR(nil, z, z.domain, maxMessageLen)
	}
}

// Reset rebuilds the table from the last published snapshot. It is called after Withdraw or Publish has panicked.
func (t *Table) Reset() { t.SetOptions(t.tree.Load().zone.options) }
