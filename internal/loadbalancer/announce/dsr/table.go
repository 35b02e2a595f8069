//go:build linux

package dsr

import (
	"cmp"
	"encoding/binary"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"minato/internal/loadbalancer/announce"
	"minato/internal/sys/nfnl"
)

var hopSets = [...]string{setFirst, setNext}

// hopTable has the elements of one port in each of the hopSets; an invalid address stands for none. It is immutable.
type hopTable [len(hopSets)][announce.NumBuckets]netip.Addr

// newHopTable returns a node's part of the orders.
func newHopTable(members []announce.DSRMember, node string) *hopTable {
	var h hopTable
	for bucket, order := range announce.BucketOrders(members) {
		own := slices.IndexFunc(order, func(i int) bool { return members[i].Node == node })
		if own != 0 && len(order) > 0 {
			h[0][bucket] = members[order[0]].Addr
		}
		if own >= 0 && own+1 < len(order) {
			h[1][bucket] = members[order[own+1]].Addr
		}
	}
	return &h
}

// hopsByPort is the content of a table. In a change, nil removes a port.
type hopsByPort map[netip.AddrPort]*hopTable

func portKey(at netip.AddrPort) []byte {
	return append(binary.BigEndian.AppendUint16(at.Addr().AsSlice(), at.Port()), 0, 0)
}

// table is the kernel's table of one IP family. It exists only while it has ports.
type table struct {
	ruleset
	conn      *nfnl.Conn
	commit    func(*nfnl.Batch) error
	installed hopsByPort // nil: the kernel has to be read
}

// checkTable reports whether the kernel has a table, and whether that has all of today's rules.
func (t *table) checkTable() (exists, intact bool, err error) {
	tables, err := t.conn.Tables(t.family)
	i := slices.IndexFunc(tables, func(t nfnl.Table) bool { return t.Name == tableName })
	if i < 0 {
		return false, false, err
	}
	have, err := t.conn.Rules(t.family, tableName, "")
	return true, tables[i].Comment == t.tableComment() && len(have) == len(t.buildRules()), err
}

// readPorts returns the ports that the kernel serves. A table with other rules has none, and neither has one with hops of a
// port that it does not list.
func (t *table) readPorts() (have hopsByPort, exists bool, err error) {
	have = hopsByPort{}
	exists, intact, err := t.checkTable()
	if err != nil || !intact {
		return have, exists, err
	}

	size := t.family.Header().AddrLen
	each := func(set string, yield func(netip.AddrPort, nfnl.Element)) {
		err = errors.Join(err, t.conn.Elements(t.family, tableName, set, func() {}, func(e nfnl.Element) {
			if !e.CatchAll {
				addr, _ := netip.AddrFromSlice(e.Key[:size])
				yield(netip.AddrPortFrom(addr, binary.BigEndian.Uint16(e.Key[size:])), e)
			}
		}))
	}

	each(setPorts, func(at netip.AddrPort, _ nfnl.Element) { have[at] = new(hopTable) })
	for i, set := range hopSets {
		each(set, func(at netip.AddrPort, e nfnl.Element) {
			if bucket := binary.NativeEndian.Uint32(e.Key[size+4:]); have[at] != nil && bucket < announce.NumBuckets {
				have[at][i][bucket], _ = netip.AddrFromSlice(e.Data)
			} else {
				clear(have)
			}
		})
	}
	return have, true, err
}

// syncPorts brings the kernel to exactly these ports. It keeps the table of the last process, because a packet that meets
// the replacement of a table may pass neither version, and would get a reset.
func (t *table) syncPorts(want hopsByPort) error {
	have, exists, err := t.readPorts()
	if err != nil {
		return err
	}
	t.installed = have
	changes := maps.Clone(want)
	for at := range have {
		changes[at] = want[at]
	}
	if exists && len(changes) == 0 {
		return t.deleteIfEmpty()
	}
	return t.applyChanges(changes)
}

// applyChanges applies the ports whose members have changed, even if this node's hops are the same: its doubt keeps a node
// that lags from resetting connections.
func (t *table) applyChanges(changes hopsByPort) (err error) {
	if len(changes) == 0 {
		return nil
	}
	defer func() {
		if err != nil {
			t.installed = nil
		}
	}()

	const portsAtOnce = 16 // for short transactions; all nodes write them in the same order
	var doubted time.Time
	for left := slices.SortedFunc(maps.Keys(changes), netip.AddrPort.Compare); len(left) > 0; {
		// The doubts come first, because a look-up may miss an element that is being replaced. They must not expire
		// during a long change.
		if time.Since(doubted) > time.Second {
			if err := t.commit(t.unsettledBatch(left)); err != nil {
				return err
			}
			doubted = time.Now()
		}

		some := left[:min(len(left), portsAtOnce)]
		left = left[len(some):]
		b := nfnl.NewBatch()
		for _, at := range some {
			t.writePort(b, at, changes[at])
		}

		if err := t.commit(b); err != nil {
			return err
		}
	}
	return t.deleteIfEmpty()
}

// unsettledBatch returns a transaction that lists the changed ports as unsettled, and restarts the timeouts of those that are.
func (t *table) unsettledBatch(changed []netip.AddrPort) *nfnl.Batch {
	b := nfnl.NewBatch()
	if len(t.installed) == 0 {
		t.deleteTable(b)
		t.createTable(b)
	}

	var keys []nfnl.Element
	for _, at := range changed {
		keys = append(keys, nfnl.Element{Key: portKey(at)})
	}

	b.AddElements(t.family, tableName, setUnsettled, keys...)
	b.DeleteElements(t.family, tableName, setUnsettled, keys...)
	b.AddElements(t.family, tableName, setUnsettled, keys...)
	b.AddElements(t.family, tableName, setPorts, keys...)
	return b
}

// writePort adds the elements that differ for one port to a batch.
func (t *table) writePort(b *nfnl.Batch, at netip.AddrPort, want *hopTable) {
	var none hopTable
	old, next := cmp.Or(t.installed[at], &none), cmp.Or(want, &none)
	for i, set := range hopSets {
		var gone, added []nfnl.Element
		for bucket, node := range &next[i] {
			if old[i][bucket] == node {
				continue
			}
			e := nfnl.Element{Key: append(portKey(at), nfnl.NativeU32(uint32(bucket))...), Data: node.AsSlice()}
			if old[i][bucket].IsValid() {
				gone = append(gone, e)
			}
			if node.IsValid() {
				added = append(added, e)
			}
		}

		b.DeleteElements(t.family, tableName, set, gone...)
		b.AddElements(t.family, tableName, set, added...)
	}

	t.installed[at] = want
	if want == nil {
		delete(t.installed, at)
		b.DeleteElements(t.family, tableName, setPorts, nfnl.Element{Key: portKey(at)})
	}
}

func (t *table) deleteIfEmpty() error {
	b := nfnl.NewBatch()
	if len(t.installed) == 0 {
		t.deleteTable(b)
	}
	return t.commit(b)
}
