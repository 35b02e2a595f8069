package dns

import (
	"encoding/binary"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
)

// stateFormat is at the beginning of what Append appends. It changes with the format.
const stateFormat = "names 3"

// State is the contents of a complete table at one moment, by Service. It is immutable.
type State struct {
	zone      *zone
	base      *model.Snapshot
	overrides map[model.ServiceName]serviceRecords // see Table
}

// State returns the present state, nil before there is a complete one. It is cheap.
func (t *Table) State() *State {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.base.Complete {
		return nil
	}
	return &State{zone: t.zone, base: t.base, overrides: maps.Clone(t.overrides)}
}

// AppendChanges appends what is new since an older state of the same table, in the form that Restore reads, and nothing
// when nothing is. With nil it appends everything. It costs what has changed in between; when options, or the zone of
// the node, did, it goes over all Services.
func (s *State) AppendChanges(b []byte, since *State) []byte {
	old := since
	if old == nil {
		old = &State{zone: s.zone, base: model.EmptySnapshot().ForNode(s.base.Node)}
	}

	start := len(b)
	b = appendString(appendString(b, stateFormat), s.zone.domain)
	b = binary.AppendUvarint(b, s.base.Revision)
	headerEnd := len(b)
	diff := model.Diff(old.base, s.base)
	for _, ns := range diff.Namespaces {
		b = append(appendString(b, ns), byte(boolToInt(s.base.HasNamespace(ns))))
	}

	namespacesEnd := len(b)
	b = appendString(b, "")
	servicesStart := len(b)
	for _, name := range s.possiblyChangedServices(old, diff.Services) {
		if now := s.recordsOf(name); !now.equal(old.recordsOf(name)) {
			b = s.zone.appendRecords(b, name, now)
		}
	}

	if since != nil && namespacesEnd == headerEnd && len(b) == servicesStart {
		return b[:start]
	}
	return appendString(b, "")
}

// possiblyChangedServices are the Services whose records may have changed.
func (s *State) possiblyChangedServices(old *State, changes []model.ServiceChange) []model.ServiceName {
	names := make([]model.ServiceName, 0, len(changes)+len(s.overrides)+len(old.overrides))
	for _, c := range changes {
		names = append(names, c.Name)
	}
	names = slices.AppendSeq(slices.AppendSeq(names, maps.Keys(s.overrides)), maps.Keys(old.overrides))
	if s.zone != old.zone || locationOf(s.base.Node) != locationOf(old.base.Node) {
		for svc := range s.base.Services() {
			names = append(names, svc.Name)
		}
	}
	slices.SortFunc(names, model.ServiceName.Compare)
	return slices.Compact(names)
}

func (s *State) recordsOf(name model.ServiceName) serviceRecords {
	if r, ok := s.overrides[name]; ok {
		return r
	}
	return s.zone.recordsOf(s.base.Service(name), s.base.Node)
}

// appendRecords writes the records of one Service, maybe none. Its names, and those that they point to, end with its
// own, which is left out.
func (z *zone) appendRecords(b []byte, name model.ServiceName, r serviceRecords) []byte {
	base := z.qualify(name.Name, name.Namespace, "svc")
	appendPrefix := func(b []byte, wire string) []byte { return appendString(b, strings.TrimSuffix(wire, base)) }
	b = appendString(appendString(b, name.Namespace), name.Name)
	b = binary.AppendUvarint(b, uint64(len(r.names)))
	for _, n := range r.names {
		b = appendString(appendPrefix(b, n.name), n.cname)
		b = binary.AppendUvarint(b, uint64(len(n.items)))
		for _, i := range n.items {
			b = appendString(appendPrefix(b, i.target), string(i.addr.AsSlice()))
			b = append(binary.BigEndian.AppendUint16(b, i.port), i.distance)
		}
	}

	b = binary.AppendUvarint(b, uint64(len(r.ptrs)))
	for _, p := range r.ptrs {
		b = appendString(appendPrefix(b, p.target), string(p.addr.AsSlice()))
		b = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(b, p.port), p.count)
		b = append(b, byte(boolToInt(p.isClusterIP)), byte(boolToInt(p.dashed)))
	}
	return b
}

func appendString(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}
