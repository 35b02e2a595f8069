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
	set       string
	number    uint16     // a port or an index, if the keys of the set have one
	node      netip.Addr // if the set leads to one
	expiresAt time.Time  // if the elements of the set expire
}

func (e element) toNetlink(addr netip.Addr) nfnl.Element {
	key := addr.AsSlice()
	if keyHasNumber(e.set) {
		key = append(binary.BigEndian.AppendUint16(key, e.number), 0, 0)
	}
	return nfnl.Element{Key: key, Data: e.node.AsSlice()}
}

// tables is the kernel's table of each IP family. A family without addresses has no table, and costs nothing.
//
// A table is changed in place, because a packet that meets its replacement may pass neither version, and would get a
// reset.
type tables struct {
	conn       *nfnl.Conn
	installed  map[netip.Addr][]element
	pending    map[netip.Addr][]element // that the kernel does not have yet
	addrCounts map[nfnl.Family]int      // of the addresses in have
	ruleLinks  map[nfnl.Family]string   // for which this process has written the rules
}

func newTables(conn *nfnl.Conn) *tables {
	t := &tables{conn: conn, pending: map[netip.Addr][]element{}}
	t.readKernel()
	return t
}

// readKernel replaces have by the kernel's elements.
func (t *tables) readKernel() {
	t.installed = map[netip.Addr][]element{}
	t.addrCounts = map[nfnl.Family]int{}
	t.ruleLinks = map[nfnl.Family]string{}
	for _, f := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		size := f.Header().AddrLen
		for _, set := range allSets() {
			// An error means that there is no table, or one of an earlier release with fewer sets.
			_ = t.conn.Elements(f, tableName, set, func() {}, func(found nfnl.Element) {
				addr, _ := netip.AddrFromSlice(found.Key[:size])
				e := element{set: set}
				e.node, _ = netip.AddrFromSlice(found.Data)
				if keyHasNumber(set) {
					e.number = binary.BigEndian.Uint16(found.Key[size:])
				}
				if !slices.Contains(t.installed[addr], e) {
					t.setInstalled(addr, append(t.installed[addr], e))
				}
			})
		}
	}
}

func (t *tables) setInstalled(addr netip.Addr, elements []element) {
	f := nfnl.FamilyOf(addr)
	if len(t.installed[addr]) > 0 {
		t.addrCounts[f]--
	}
	delete(t.installed, addr)

	if len(elements) > 0 {
		t.addrCounts[f]++
		t.installed[addr] = elements
	}
}

// setDesired records the elements that an address should have.
func (t *tables) setDesired(addr netip.Addr, want []element) {
	delete(t.pending, addr)
	inheritedRules := len(want) > 0 && t.ruleLinks[nfnl.FamilyOf(addr)] == ""
	if inheritedRules || !slices.Equal(t.installed[addr], want) {
		t.pending[addr] = want
	}
}

func (t *tables) discardPending() { t.pending = map[netip.Addr][]element{} }

// commit applies the changes in one transaction. If the kernel refuses it, as after `nft flush ruleset`, commit reads
// the kernel and tries once more.
func (t *tables) commit(link string, now time.Time) error {
	err := t.conn.Commit(t.buildBatch(link, now))
	if err != nil {
		t.resyncAfterFailure()
		err = t.conn.Commit(t.buildBatch(link, now))
	}
	if err != nil {
		t.resyncAfterFailure()
		return err
	}

	t.discardPending()
	return nil
}

// resyncAfterFailure follows a failed transaction, and makes all wanted elements a change.
func (t *tables) resyncAfterFailure() {
	t.pending = t.installed
	t.readKernel()
	for addr := range t.installed {
		if _, wanted := t.pending[addr]; !wanted {
			t.pending[addr] = nil
		}
	}
}

// buildBatch returns the transaction for the changes, and records them as applied.
func (t *tables) buildBatch(link string, now time.Time) *nfnl.Batch {
	b := nfnl.NewBatch()
	touched := map[nfnl.Family]bool{}
	for addr, want := range t.pending {
		f := nfnl.FamilyOf(addr)
		touched[f] = true
		if t.ruleLinks[f] != link {
			installTable(b, f, link)
			t.ruleLinks[f] = link
		}

		writeElementDiff(b, addr, t.installed[addr], want, now)
		t.setInstalled(addr, want)
	}

	for f := range touched {
		if t.addrCounts[f] == 0 {
			b.DeleteTable(f, tableName)
			delete(t.ruleLinks, f)
		}
	}
	return b
}

func writeElementDiff(b *nfnl.Batch, addr netip.Addr, have, want []element, now time.Time) {
	f := nfnl.FamilyOf(addr)
	for _, e := range have {
		if slices.Contains(want, e) {
			continue
		}
		if hasTimeout(e.set) {
			b.AddElements(f, tableName, e.set, e.toNetlink(addr)) // it may have expired
		}
		b.DeleteElements(f, tableName, e.set, e.toNetlink(addr))
	}

	for _, e := range want {
		if slices.Contains(have, e) {
			continue
		}
		added := e.toNetlink(addr)
		if hasTimeout(e.set) {
			left := e.expiresAt.Sub(now).Milliseconds()
			if left <= 0 {
				continue
			}
			added.TimeoutMS = uint64(left)
		}
		b.AddElements(f, tableName, e.set, added)
	}
}
