//go:build linux

package relay

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"minato/internal/sys/nfnl"
)

// element is an element of one of the sets, without its load balancer address.
type element struct {
	set    string
	number uint16     // a port or an index, if the keys of the set have one
	node   netip.Addr // if the set leads to one
	until  time.Time  // if the elements of the set expire
}

func (e element) encode(addr netip.Addr) nfnl.Element {
	key := addr.AsSlice()
	if hasNumber(e.set) {
		key = append(binary.BigEndian.AppendUint16(key, e.number), 0, 0)
	}
	return nfnl.Element{Key: key, Data: e.node.AsSlice()}
}

// tables is the kernel's table of each IP family. A family without addresses has no table, and costs nothing.
//
// A table is changed in place, because a packet that meets its replacement may pass neither version, and would get a
// reset.
type tables struct {
	conn    *nfnl.Conn
	have    map[netip.Addr][]element
	changes map[netip.Addr][]element // that the kernel does not have yet
	count   map[nfnl.Family]int      // of the addresses in have
	links   map[nfnl.Family]string   // for which this process has written the rules
}

func newTables(conn *nfnl.Conn) *tables {
	t := &tables{conn: conn, changes: map[netip.Addr][]element{}}
	t.read()
	return t
}

// read replaces have by the kernel's elements.
func (t *tables) read() {
	t.have = map[netip.Addr][]element{}
	t.count = map[nfnl.Family]int{}
	t.links = map[nfnl.Family]string{}
	for _, f := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		size := f.Header().AddrLen
		for _, set := range allSets() {
			// An error means that there is no table, or one of an earlier release with fewer sets.
			_ = t.conn.Elements(f, tableName, set, func() {}, func(found nfnl.Element) {
				addr, _ := netip.AddrFromSlice(found.Key[:size])
				e := element{set: set}
				e.node, _ = netip.AddrFromSlice(found.Data)
				if hasNumber(set) {
					e.number = binary.BigEndian.Uint16(found.Key[size:])
				}
				if !slices.Contains(t.have[addr], e) {
					t.record(addr, append(t.have[addr], e))
				}
			})
		}
	}
}

func (t *tables) record(addr netip.Addr, elements []element) {
	f := nfnl.FamilyOf(addr)
	if len(t.have[addr]) > 0 {
		t.count[f]--
	}
	delete(t.have, addr)

	if len(elements) > 0 {
		t.count[f]++
		t.have[addr] = elements
	}
}

// set records the elements that an address should have.
func (t *tables) set(addr netip.Addr, want []element) {
	delete(t.changes, addr)
	inheritedRules := len(want) > 0 && t.links[nfnl.FamilyOf(addr)] == ""
	if inheritedRules || !slices.Equal(t.have[addr], want) {
		t.changes[addr] = want
	}
}

func (t *tables) discard() { t.changes = map[netip.Addr][]element{} }

// commit applies the changes in one transaction. If the kernel refuses it, as after `nft flush ruleset`, commit reads
// the kernel and tries once more.
func (t *tables) commit(link string, now time.Time) error {
	err := t.conn.Commit(t.batch(link, now))
	if err != nil {
		t.reread()
		err = t.conn.Commit(t.batch(link, now))
	}
	if err != nil {
		t.reread()
		return err
	}

	t.discard()
	return nil
}

// reread follows a failed transaction, and makes all wanted elements a change.
func (t *tables) reread() {
	t.changes = t.have
	t.read()
	for addr := range t.have {
		if _, wanted := t.changes[addr]; !wanted {
			t.changes[addr] = nil
		}
	}
}

// batch returns the transaction for the changes, and records them as applied.
func (t *tables) batch(link string, now time.Time) *nfnl.Batch {
	b := nfnl.NewBatch()
	touched := map[nfnl.Family]bool{}
	for addr, want := range t.changes {
		f := nfnl.FamilyOf(addr)
		touched[f] = true
		if t.links[f] != link {
			install(b, f, link)
			t.links[f] = link
		}

		writeDifference(b, addr, t.have[addr], want, now)
		t.record(addr, want)
	}

	for f := range touched {
		if t.count[f] == 0 {
			b.DeleteTable(f, tableName)
			delete(t.links, f)
		}
	}
	return b
}

func writeDifference(b *nfnl.Batch, addr netip.Addr, have, want []element, now time.Time) {
	f := nfnl.FamilyOf(addr)
	for _, e := range have {
		if slices.Contains(want, e) {
			continue
		}
		if expires(e.set) {
			b.AddElements(f, tableName, e.set, e.encode(addr)) // it may have expired
		}
		b.DeleteElements(f, tableName, e.set, e.encode(addr))
	}

	for _, e := range want {
		if slices.Contains(have, e) {
			continue
		}
		added := e.encode(addr)
		if expires(e.set) {
			left := e.until.Sub(now).Milliseconds()
			if left <= 0 {
				continue
			}
			added.TimeoutMS = uint64(left)
		}
		b.AddElements(f, tableName, e.set, added)
	}
}
