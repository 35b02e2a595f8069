package dns

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"minato/internal/model"
)

// ErrInvalidState means that Restore got something else than Append has appended for this zone.
var ErrInvalidState = errors.New("not a saved table of this cluster domain")

// Restore fills an empty table with what Append appended in another process: everything, and then what was new, in that
// order. It is served until the first complete snapshot is published; then a Service that is held keeps the records
// from here. Nothing changes on error.
func (t *Table) Restore(saved ...[]byte) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.base.Revision > 0 {
		return errors.New("a table that names were published in is not restored")
	}

	state := restoredState{namespaces: map[string]bool{}, services: map[model.ServiceName]serviceRecords{}}
	for _, b := range saved {
		if err := state.applyChunk(&decoder{buf: b, zone: t.zone}); err != nil {
			return err
		}
	}

	if len(saved) == 0 {
		return ErrInvalidState
	}

	e := t.newBaseTree()
	t.base = model.EmptySnapshot().Edit(func(edit *model.Editor) {
		for ns := range state.namespaces {
			edit.SetNamespace(ns, true)
			t.addNamespaceRefs(e, ns, 1)
		}
	})

	for name, r := range state.services {
		t.replaceRecords(e, name.Namespace, serviceRecords{}, r)
	}

	t.overrides = state.services
	t.pending = pendingUpdate{}
	t.restored = true
	t.setNameserver(e, t.serviceAddrs())
	e.revision = state.revision
	e.complete = true
	t.tree.Store(e.tree)
	return nil
}

// restoredState is the result of several calls of Append.
type restoredState struct {
	revision   uint64
	namespaces map[string]bool
	services   map[model.ServiceName]serviceRecords
}

// applyChunk reads what one call of Append appended.
func (s *restoredState) applyChunk(d *decoder) error {
	if d.readString() != stateFormat || d.readString() != d.zone.domain {
		return ErrInvalidState
	}

	s.revision = d.readUvarint()
	for ns := d.readString(); ns != ""; ns = d.readString() {
		s.namespaces[ns] = true
		if d.readBytes(1)[0] == 0 {
			delete(s.namespaces, ns)
		}
	}

	for ns := d.readString(); ns != ""; ns = d.readString() {
		name := model.ServiceName{Namespace: ns, Name: d.readString()}
		s.services[name] = d.readRecords(name)
		if len(s.services[name].names)+len(s.services[name].ptrs) == 0 {
			delete(s.services, name)
		}
	}

	if len(d.buf) > 0 {
		d.fail()
	}
	return d.err
}

// addrsOf are the addresses behind a name.
func (r serviceRecords) addrsOf(name string) (out []netip.Addr) {
	for _, n := range r.names {
		if n.name == name {
			for _, i := range n.items {
				out = append(out, i.addr)
			}
		}
	}
	return out
}

// decoder reads what Append appended. After an error it reads zero values.
type decoder struct {
	buf  []byte
	zone *zone
	err  error
}

func (d *decoder) fail() {
	d.buf = nil
	d.err = ErrInvalidState
}

func (d *decoder) readUvarint() uint64 {
	v, n := binary.Uvarint(d.buf)
	if n <= 0 {
		d.fail()
		return 0
	}
	d.buf = d.buf[n:]
	return v
}

func (d *decoder) readBytes(n uint64) []byte {
	if n > uint64(len(d.buf)) {
		d.fail()
		return make([]byte, min(n, 6)) // callers read a few bytes of known size
	}
	out := d.buf[:n]
	d.buf = d.buf[n:]
	return out
}

func (d *decoder) readString() string { return string(d.readBytes(d.readUvarint())) }

func (d *decoder) readAddr() netip.Addr {
	n := d.readUvarint()
	a, ok := netip.AddrFromSlice(d.readBytes(n))
	if !ok {
		d.fail()
	}
	return a
}

// readName reads the front of a name that ends with base; a name that is none is an error.
func (d *decoder) readName(base string) string {
	wire := d.readString() + base
	var n Name
	if length, ok := n.Parse([]byte(wire)); !ok || length != len(wire) || string(n.Wire()) != wire {
		d.fail()
	}
	return wire
}

func (d *decoder) readRecords(s model.ServiceName) (r serviceRecords) {
	base := d.zone.qualify(s.Name, s.Namespace, "svc")
	if base == "" {
		d.fail()
	}

	r.service = base
	for range d.readUvarint() {
		n := nameRecords{name: d.readName(base)}
		n.cname = d.readString()
		if n.cname != "" {
			if _, ok := new(Name).Parse([]byte(n.cname)); !ok {
				d.fail()
			}
		}

		for range d.readUvarint() {
			i := addrRecord{target: d.readName(base), addr: d.readAddr()}
			port := d.readBytes(3)
			i.port, i.distance = binary.BigEndian.Uint16(port), port[2]
			n.items = append(n.items, i)
			if d.err != nil {
				return serviceRecords{}
			}
		}

		r.names = append(r.names, n)
		if d.err != nil {
			return serviceRecords{}
		}
	}

	for range d.readUvarint() {
		p := ptrRecord{ptrName: ptrName{target: d.readName(base)}, addr: d.readAddr()}
		rest := d.readBytes(6)
		p.port, p.count = binary.BigEndian.Uint16(rest), binary.BigEndian.Uint16(rest[2:])
		p.isClusterIP, p.dashed = rest[4] == 1, rest[5] == 1
		r.ptrs = append(r.ptrs, p)
		if d.err != nil {
			return serviceRecords{}
		}
	}
	return r
}
