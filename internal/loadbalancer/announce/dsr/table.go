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

// hops has the elements of one port in each of the hopSets; an invalid address stands for none. It is immutable.
type hops [len(hopSets)][announce.NumBuckets]netip.Addr

// hopsOf returns a node's part of the orders.
func hopsOf(members []announce.DSRMember, node string) *hops {
	var h hops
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

// ports is the content of a table. In a change, nil removes a port.
type ports map[netip.AddrPort]*hops

func portKey(at netip.AddrPort) []byte {
	return append(binary.BigEndian.AppendUint16(at.Addr().AsSlice(), at.Port()), 0, 0)
}

// table is the kernel's table of one IP family. It exists only while it has ports.
type table struct {
	rules
	conn   *nfnl.Conn
	commit func(*nfnl.Batch) error
	have   ports // nil: the kernel has to be read
}

// present reports whether the kernel has a table, and whether that has all of today's rules.
func (t *table) present() (exists, intact bool, err error) {
	tables, err := t.conn.Tables(t.family)
	i := slices.IndexFunc(tables, func(t nfnl.Table) bool { return t.Name == tableName })
	if i < 0 {
		return false, false, err
	}
	have, err := t.conn.Rules(t.family, tableName, "")
	return true, tables[i].Comment == t.stamp() && len(have) == len(t.all()), err
}

// read returns the ports that the kernel serves. A table with other rules has none, and neither has one with hops of a
// port that it does not list.
func (t *table) read() (have ports, exists bool, err error) {
	have = ports{}
	exists, intact, err := t.present()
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

	each(setPorts, func(at netip.AddrPort, _ nfnl.Element) { have[at] = new(hops) })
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

// restore brings the kernel to exactly these ports. It keeps the table of the last process, because a packet that meets
// the replacement of a table may pass neither version, and would get a reset.
func (t *table) restore(want ports) error {
	have, exists, err := t.read()
	if err != nil {
		return err
	}
	t.have = have
	changes := maps.Clone(want)
	for at := range have {
		changes[at] = want[at]
	}
	if exists && len(changes) == 0 {
		return t.removeEmpty()
	}
	return t.change(changes)
}

// change applies the ports whose members have changed, even if this node's hops are the same: its doubt keeps a node
// that lags from resetting connections.
func (t *table) change(changes ports) (err error) {
	if len(changes) == 0 {
		return nil
	}
	defer func() {
		if err != nil {
			t.have = nil
		}
	}()

	const portsAtOnce = 16 // for short transactions; all nodes write them in the same order
	var doubted time.Time
	for left := slices.SortedFunc(maps.Keys(changes), netip.AddrPort.Compare); len(left) > 0; {
		// The doubts come first, because a look-up may miss an element that is being replaced. They must not expire
		// during a long change.
		if time.Since(doubted) > time.Second {
			if err := t.commit(t.doubts(left)); err != nil {
				return err
			}
			doubted = time.Now()
		}

		some := left[:min(len(left), portsAtOnce)]
		left = left[len(some):]
		b := nfnl.NewBatch()
		for _, at := range some {
			t.write(b, at, changes[at])
		}

		if err := t.commit(b); err != nil {
			return err
		}
	}
	return t.removeEmpty()
}

// doubts returns a transaction that lists the changed ports as unsettled, and restarts the timeouts of those that are.
func (t *table) doubts(changed []netip.AddrPort) *nfnl.Batch {
	b := nfnl.NewBatch()
	if len(t.have) == 0 {
		t.remove(b)
		t.install(b)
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

// write adds the elements that differ for one port to a batch.
func (t *table) write(b *nfnl.Batch, at netip.AddrPort, want *hops) {
	var none hops
	old, next := cmp.Or(t.have[at], &none), cmp.Or(want, &none)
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

	t.have[at] = want
	if want == nil {
		delete(t.have, at)
		b.DeleteElements(t.family, tableName, setPorts, nfnl.Element{Key: portKey(at)})
	}
}

func (t *table) removeEmpty() error {
	b := nfnl.NewBatch()
	if len(t.have) == 0 {
		t.remove(b)
	}
	return t.commit(b)
}
