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

	s := sum{namespaces: map[string]bool{}, services: map[model.ServiceName]records{}}
	for _, b := range saved {
		if err := s.add(&decoder{b: b, zone: t.zone}); err != nil {
			return err
		}
	}

	if len(saved) == 0 {
		return ErrInvalidState
	}

	e := t.bare()
	t.base = model.EmptySnapshot().Edit(func(edit *model.Editor) {
		for ns := range s.namespaces {
			edit.SetNamespace(ns, true)
			t.refer(e, ns, 1)
		}
	})

	for name, r := range s.services {
		t.change(e, name.Namespace, records{}, r)
	}

	t.overrides = s.services
	t.round = round{}
	t.restored = true
	t.nameserver(e, t.serviceAddrs())
	e.revision = s.revision
	e.complete = true
	t.tree.Store(e.tree)
	return nil
}

// sum is the result of several calls of Append.
type sum struct {
	revision   uint64
	namespaces map[string]bool
	services   map[model.ServiceName]records
}

// add reads what one call of Append appended.
func (s *sum) add(d *decoder) error {
	if d.text() != savedForm || d.text() != d.zone.domain {
		return ErrInvalidState
	}

	s.revision = d.number()
	for ns := d.text(); ns != ""; ns = d.text() {
		s.namespaces[ns] = true
		if d.bytes(1)[0] == 0 {
			delete(s.namespaces, ns)
		}
	}

	for ns := d.text(); ns != ""; ns = d.text() {
		name := model.ServiceName{Namespace: ns, Name: d.text()}
		s.services[name] = d.records(name)
		if len(s.services[name].names)+len(s.services[name].pointers) == 0 {
			delete(s.services, name)
		}
	}

	if len(d.b) > 0 {
		d.fail()
	}
	return d.err
}

// addrs are the addresses behind a name.
func (r records) addrs(name string) (out []netip.Addr) {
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
	b    []byte
	zone *zone
	err  error
}

func (d *decoder) fail() {
	d.b = nil
	d.err = ErrInvalidState
}

func (d *decoder) number() uint64 {
	v, n := binary.Uvarint(d.b)
	if n <= 0 {
		d.fail()
		return 0
	}
	d.b = d.b[n:]
	return v
}

func (d *decoder) bytes(n uint64) []byte {
	if n > uint64(len(d.b)) {
		d.fail()
		return make([]byte, min(n, 6)) // callers read a few bytes of known size
	}
	out := d.b[:n]
	d.b = d.b[n:]
	return out
}

func (d *decoder) text() string { return string(d.bytes(d.number())) }

func (d *decoder) addr() netip.Addr {
	n := d.number()
	a, ok := netip.AddrFromSlice(d.bytes(n))
	if !ok {
		d.fail()
	}
	return a
}

// name reads the front of a name that ends with base; a name that is none is an error.
func (d *decoder) name(base string) string {
	wire := d.text() + base
	var n Name
	if length, ok := n.Parse([]byte(wire)); !ok || length != len(wire) || string(n.Wire()) != wire {
		d.fail()
	}
	return wire
}

func (d *decoder) records(s model.ServiceName) (r records) {
	base := d.zone.under(s.Name, s.Namespace, "svc")
	if base == "" {
		d.fail()
	}

	r.service = base
	for range d.number() {
		n := named{name: d.name(base)}
		n.target = d.text()
		if n.target != "" {
			if _, ok := new(Name).Parse([]byte(n.target)); !ok {
				d.fail()
			}
		}

		for range d.number() {
			i := item{target: d.name(base), addr: d.addr()}
			port := d.bytes(3)
			i.port, i.near = binary.BigEndian.Uint16(port), port[2]
			n.items = append(n.items, i)
			if d.err != nil {
				return records{}
			}
		}

		r.names = append(r.names, n)
		if d.err != nil {
			return records{}
		}
	}

	for range d.number() {
		p := pointer{ptrName: ptrName{target: d.name(base)}, addr: d.addr()}
		rest := d.bytes(6)
		p.port, p.times = binary.BigEndian.Uint16(rest), binary.BigEndian.Uint16(rest[2:])
		p.cluster, p.dashed = rest[4] == 1, rest[5] == 1
		r.pointers = append(r.pointers, p)
		if d.err != nil {
			return records{}
		}
	}
	return r
}
