package dns

import (
	"encoding/binary"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
)

// stateFormat is the version marker at the start of each chunk that State.AppendChanges writes. It must change whenever
// the format does.
const stateFormat = "names 3"

// State is an immutable snapshot of a complete Table, from which the table can be saved to disk.
type State struct {
	zone            *zone
	base            *model.Snapshot
	recordOverrides map[model.ServiceName]serviceRecords // see Table.recordOverrides
}

// State returns the current state of the table, or nil if no complete snapshot was published yet. It is cheap.
func (t *Table) State() *State {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.base.Complete {
		return nil
	}
	return &State{zone: t.zone, base: t.base, recordOverrides: maps.Clone(t.recordOverrides)}
}

// AppendChanges appends the changes since an older state of the same table, in the format that Table.Restore reads. It
// appends nothing if nothing has changed, and the full state if since is nil.
//
// The cost is proportional to the changes. Only a change of the options or of the node's topology zone makes it scan
// all Services.
func (s *State) AppendChanges(b []byte, since *State) []byte {
	// The full state is encoded as the changes since an empty snapshot.
	old := since
	if old == nil {
		old = &State{zone: s.zone, base: model.EmptySnapshot().ForNode(s.base.Node)}
	}
	diff := model.Diff(old.base, s.base)

	start := len(b)
	b = appendString(b, stateFormat)
	b = appendString(b, s.zone.domain)
	b = binary.AppendUvarint(b, s.base.Revision)

	for _, ns := range diff.Namespaces {
		b = appendString(b, ns)
		b = appendBool(b, s.base.HasNamespace(ns))
	}
	b = appendString(b, "") // ends the namespaces

	changed := len(diff.Namespaces) > 0
	for _, name := range s.possiblyChangedServices(old, diff.Services) {
		records := s.recordsOf(name)
		if !records.equal(old.recordsOf(name)) {
			b = s.zone.appendRecords(b, name, records)
			changed = true
		}
	}

	if since != nil && !changed {
		return b[:start] // nothing has changed, so drop the header again
	}
	return appendString(b, "") // an empty string terminates the list of Services
}

// possiblyChangedServices returns the sorted names of the Services whose records may differ between old and s.
func (s *State) possiblyChangedServices(old *State, changes []model.ServiceChange) []model.ServiceName {
	names := make([]model.ServiceName, 0, len(changes)+len(s.recordOverrides)+len(old.recordOverrides))
	for _, change := range changes {
		names = append(names, change.Name)
	}
	names = slices.AppendSeq(names, maps.Keys(s.recordOverrides))
	names = slices.AppendSeq(names, maps.Keys(old.recordOverrides))

	// Any Service's records may differ if the DNS options have changed, or the node's name or topology zone.
	if s.zone != old.zone || locationOf(s.base.Node) != locationOf(old.base.Node) {
		for svc := range s.base.Services() {
			names = append(names, svc.Name)
		}
	}

	slices.SortFunc(names, model.ServiceName.Compare)
	return slices.Compact(names)
}

// recordsOf returns the records that are served for a Service in this state.
func (s *State) recordsOf(name model.ServiceName) serviceRecords {
	if records, ok := s.recordOverrides[name]; ok {
		return records
	}
	return s.zone.recordsOf(s.base.Service(name), s.base.Node)
}

// appendRecords encodes the records of one Service. Empty records are valid, and mark the Service as removed.
//
// Every owner name and every SRV or PTR target ends with the Service's own DNS name. To save space, only the labels in
// front of it are stored.
func (z *zone) appendRecords(b []byte, name model.ServiceName, records serviceRecords) []byte {
	service := z.serviceWireName(name)
	b = appendString(b, name.Namespace)
	b = appendString(b, name.Name)

	b = binary.AppendUvarint(b, uint64(len(records.names)))
	for _, n := range records.names {
		b = appendString(b, strings.TrimSuffix(n.name, service))
		b = appendString(b, n.cname)
		b = binary.AppendUvarint(b, uint64(len(n.addrRecords)))
		for _, item := range n.addrRecords {
			b = appendString(b, strings.TrimSuffix(item.srvTarget, service))
			b = appendString(b, string(item.addr.AsSlice()))
			b = binary.BigEndian.AppendUint16(b, item.port)
			b = append(b, item.distance)
		}
	}

	b = binary.AppendUvarint(b, uint64(len(records.ptrs)))
	for _, ptr := range records.ptrs {
		b = appendString(b, strings.TrimSuffix(ptr.target, service))
		b = appendString(b, string(ptr.addr.AsSlice()))
		b = binary.BigEndian.AppendUint16(b, ptr.port)
		b = binary.BigEndian.AppendUint16(b, ptr.occurrences)
		b = appendBool(b, ptr.isClusterIP)
		b = appendBool(b, ptr.isDashed)
	}
	return b
}

// appendString appends s, prefixed with its length.
func appendString(b []byte, s string) []byte {
	b = binary.AppendUvarint(b, uint64(len(s)))
	return append(b, s...)
}

func appendBool(b []byte, value bool) []byte {
	return append(b, byte(boolToInt(value)))
}
