package dns

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"minato/internal/model"
)

// ErrInvalidState is returned by Restore for data that State.AppendChanges did not write for this cluster domain.
var ErrInvalidState = errors.New("not a saved table of this cluster domain")

// Restore fills an empty table with the state that another process saved with State.AppendChanges. The first chunk must
// be a full state, followed by the changes in order. On error, the table is unchanged.
//
// The restored records are served until the first complete snapshot is published. If Publish then holds a Service back,
// that Service keeps its restored records.
func (t *Table) Restore(saved ...[]byte) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.base.Revision > 0 {
		return errors.New("a table that names were published in is not restored")
	}
	if len(saved) == 0 {
		return ErrInvalidState
	}

	state := restoredState{namespaces: map[string]bool{}, services: map[model.ServiceName]serviceRecords{}}
	for _, chunk := range saved {
		if err := state.applyChunk(&decoder{buf: chunk, zone: t.zone}); err != nil {
			return err
		}
	}

	// The saved state holds DNS records, but no Service objects to compute them from. So t.base gets only the namespaces,
	// and the records go into t.recordOverrides. The next update compares them with the real Services.
	tree := t.newBaseTree()
	t.base = model.EmptySnapshot().Edit(func(edit *model.Editor) {
		for ns := range state.namespaces {
			edit.SetNamespace(ns, true)
			t.addNamespaceRefs(tree, ns, 1)
		}
	})
	for name, r := range state.services {
		t.replaceRecords(tree, name.Namespace, serviceRecords{}, r)
	}

	t.recordOverrides = state.services
	t.pending = pendingUpdate{}
	t.isRestored = true
	t.setNameserver(tree, t.dnsServiceAddrs())

	tree.revision = state.revision
	tree.isSynced = true
	t.tree.Store(tree.tree)
	return nil
}

// restoredState accumulates the chunks that State.AppendChanges wrote.
type restoredState struct {
	revision   uint64
	namespaces map[string]bool
	services   map[model.ServiceName]serviceRecords
}

// applyChunk decodes the output of one call to State.AppendChanges, and applies it to s.
func (s *restoredState) applyChunk(d *decoder) error {
	if format := d.readString(); format != stateFormat {
		return ErrInvalidState
	}
	if domain := d.readString(); domain != d.zone.domain {
		return ErrInvalidState
	}
	s.revision = d.readUvarint()

	// The changed namespaces come first, and then the changed Services. An empty string ends each list.
	for ns := d.readString(); ns != ""; ns = d.readString() {
		exists := d.readBytes(1)[0] != 0
		if exists {
			s.namespaces[ns] = true
		} else {
			delete(s.namespaces, ns)
		}
	}

	for ns := d.readString(); ns != ""; ns = d.readString() {
		name := model.ServiceName{Namespace: ns, Name: d.readString()}
		records := d.readRecords(name)
		// A deleted Service is saved as a Service without records.
		if len(records.names) > 0 || len(records.ptrs) > 0 {
			s.services[name] = records
		} else {
			delete(s.services, name)
		}
	}

	if len(d.buf) > 0 { // trailing garbage
		d.fail()
	}
	return d.err
}

// addrsOf returns the addresses that a wire name resolves to.
func (r serviceRecords) addrsOf(name string) []netip.Addr {
	var addrs []netip.Addr
	for _, n := range r.names {
		if n.name != name {
			continue
		}
		for _, item := range n.addrRecords {
			addrs = append(addrs, item.addr)
		}
	}
	return addrs
}

// decoder reads the format that State.AppendChanges writes. After an error, all reads return zero values.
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
		return make([]byte, min(n, 6)) // return zeros, so that callers that read up to 6 fixed bytes do not panic
	}
	out := d.buf[:n]
	d.buf = d.buf[n:]
	return out
}

func (d *decoder) readString() string {
	length := d.readUvarint()
	return string(d.readBytes(length))
}

func (d *decoder) readAddr() netip.Addr {
	length := d.readUvarint()
	addr, ok := netip.AddrFromSlice(d.readBytes(length))
	if !ok {
		d.fail()
	}
	return addr
}

// readName reads the leading labels of a name and appends suffix. It fails unless the result is a valid lower-case wire
// name.
func (d *decoder) readName(suffix string) string {
	wire := d.readString() + suffix

	var parsed Name
	length, ok := parsed.Parse([]byte(wire))
	if !ok || length != len(wire) || string(parsed.Wire()) != wire {
		d.fail()
	}
	return wire
}

// readRecords reads the records of one Service, as written by zone.appendRecords.
func (d *decoder) readRecords(name model.ServiceName) serviceRecords {
	records := serviceRecords{serviceWireName: d.zone.serviceWireName(name)}
	if records.serviceWireName == "" {
		d.fail()
	}

	nameCount := d.readUvarint()
	for range nameCount {
		records.names = append(records.names, d.readNameRecords(records.serviceWireName))
		if d.err != nil {
			return serviceRecords{}
		}
	}

	ptrCount := d.readUvarint()
	for range ptrCount {
		records.ptrs = append(records.ptrs, d.readPTRRecord(records.serviceWireName))
		if d.err != nil {
			return serviceRecords{}
		}
	}
	return records
}

// readNameRecords reads one name with its records. service is the wire name of its Service.
func (d *decoder) readNameRecords(service string) nameRecords {
	var n nameRecords
	n.name = d.readName(service)
	n.cname = d.readString()
	if n.cname != "" {
		if _, ok := new(Name).Parse([]byte(n.cname)); !ok {
			d.fail()
		}
	}

	itemCount := d.readUvarint()
	for range itemCount {
		var item addrRecord
		item.srvTarget = d.readName(service)
		item.addr = d.readAddr()
		item.port = binary.BigEndian.Uint16(d.readBytes(2))
		item.distance = d.readBytes(1)[0]
		if d.err != nil {
			return nameRecords{}
		}
		n.addrRecords = append(n.addrRecords, item)
	}
	return n
}

// readPTRRecord reads one PTR record. service is the wire name of its Service.
func (d *decoder) readPTRRecord(service string) ptrRecord {
	var ptr ptrRecord
	ptr.target = d.readName(service)
	ptr.addr = d.readAddr()

	fields := d.readBytes(6)
	ptr.port = binary.BigEndian.Uint16(fields)
	ptr.occurrences = binary.BigEndian.Uint16(fields[2:])
	ptr.isClusterIP = fields[4] == 1
	ptr.isDashed = fields[5] == 1
	return ptr
}
