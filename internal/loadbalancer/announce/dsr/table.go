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

// hopMaps names the two nftables maps that lead from a bucket to a node.
var hopMaps = [...]string{firstNodeMap, nextNodeMap}

// hopTable tells this node where to forward the packets of one port. For each bucket, index 0 has the first node to
// try, and index 1 the node to try after this one. A zero address means no entry. A hopTable is immutable.
type hopTable [len(hopMaps)][announce.NumBuckets]netip.Addr

// newHopTable extracts from announce.BucketOrders what the given node needs: for each bucket, the first node, and the
// node that follows the given one.
func newHopTable(members []announce.DSRMember, node string) *hopTable {
	var hops hopTable
	first, next := &hops[0], &hops[1]
	for bucket, order := range announce.BucketOrders(members) {
		// position is -1 if the node is not in the order. If the node is first, it does not forward to itself.
		position := slices.IndexFunc(order, func(i int) bool { return members[i].Node == node })
		if position != 0 && len(order) > 0 {
			first[bucket] = members[order[0]].Addr
		}
		if position >= 0 && position+1 < len(order) {
			next[bucket] = members[order[position+1]].Addr
		}
	}
	return &hops
}

// hopsByPort holds the hopTable of each DSR port. When it describes changes, a nil value removes the port.
type hopsByPort map[netip.AddrPort]*hopTable

// portKey encodes an address and port as an nftables set key. The port is padded to four bytes.
func portKey(port netip.AddrPort) []byte {
	key := binary.BigEndian.AppendUint16(port.Addr().AsSlice(), port.Port())
	return append(key, 0, 0)
}

// table manages the nftables table of one IP family. The table exists in the kernel only while it has ports.
type table struct {
	ruleset
	conn           *nfnl.Conn
	commit         func(*nfnl.Batch) error
	installedPorts hopsByPort // the ports in the kernel; nil if they are unknown and must be read
}

// checkTable reports whether the table exists in the kernel, and whether its rules are complete and up to date.
func (t *table) checkTable() (exists, intact bool, err error) {
	tables, err := t.conn.Tables(t.family)
	i := slices.IndexFunc(tables, func(t nfnl.Table) bool { return t.Name == tableName })
	if i < 0 {
		return false, false, err
	}

	rules, err := t.conn.Rules(t.family, tableName, "")
	intact = tables[i].Comment == t.tableComment() && len(rules) == len(t.buildRules())
	return true, intact, err
}

// readPorts reads the DSR ports and their hop tables from the kernel. It returns no ports if the kernel's table is
// outdated or inconsistent.
func (t *table) readPorts() (ports hopsByPort, exists bool, err error) {
	ports = hopsByPort{}
	exists, intact, err := t.checkTable()
	if err != nil || !intact {
		return ports, exists, err
	}

	err = t.forEachElement(portsSet, func(port netip.AddrPort, _ nfnl.Element) { ports[port] = new(hopTable) })

	// A key in the hop maps is the address, the port padded to four bytes, and the bucket.
	bucketOffset := t.family.Header().AddrLen + 4
	for i, set := range hopMaps {
		readErr := t.forEachElement(set, func(port netip.AddrPort, element nfnl.Element) {
			bucket := binary.NativeEndian.Uint32(element.Key[bucketOffset:])
			if ports[port] == nil || bucket >= announce.NumBuckets {
				clear(ports) // the table is inconsistent; reporting it as empty makes the caller recreate it
				return
			}
			ports[port][i][bucket], _ = netip.AddrFromSlice(element.Data)
		})
		err = errors.Join(err, readErr)
	}
	return ports, true, err
}

// forEachElement calls visit for each element of a set in the kernel, with the address and port from its key.
func (t *table) forEachElement(set string, visit func(netip.AddrPort, nfnl.Element)) error {
	addrLen := t.family.Header().AddrLen
	return t.conn.Elements(t.family, tableName, set, func() {}, func(element nfnl.Element) {
		if element.CatchAll {
			return
		}
		addr, _ := netip.AddrFromSlice(element.Key[:addrLen])
		port := binary.BigEndian.Uint16(element.Key[addrLen:])
		visit(netip.AddrPortFrom(addr, port), element)
	})
}

// syncPorts reads the kernel's table and updates it to contain exactly the wanted ports. It updates an existing table
// in place, because a packet that arrives while a table is being replaced may match neither version, and its connection
// would be reset.
func (t *table) syncPorts(want hopsByPort) error {
	installed, exists, err := t.readPorts()
	if err != nil {
		return err
	}
	t.installedPorts = installed

	changes := maps.Clone(want)
	for port := range installed {
		changes[port] = want[port] // nil if the port is no longer wanted
	}

	if exists && len(changes) == 0 {
		return t.deleteIfEmpty()
	}
	return t.applyChanges(changes)
}

// applyChanges writes the changed ports to the kernel, and marks them as recently changed. For a few seconds, packets
// of unknown connections to these ports are then dropped instead of reset, because other nodes may not have applied the
// change yet. So changes must include every port whose members have changed, even if this node's hop table has not.
func (t *table) applyChanges(changes hopsByPort) (err error) {
	if len(changes) == 0 {
		return nil
	}
	defer func() {
		if err != nil {
			t.installedPorts = nil // the kernel's state is now unknown, and must be read again
		}
	}()

	// Small batches keep the transactions short. Sorting makes all nodes write the ports in the same order.
	const maxPortsPerBatch = 16
	remaining := slices.SortedFunc(maps.Keys(changes), netip.AddrPort.Compare)

	var markedAt time.Time
	for len(remaining) > 0 {
		// Mark the ports as recently changed before writing them: a packet may miss a map element that is being replaced, and
		// must not cause a reset. Renew the marks every second, so that they do not expire during a long update.
		if time.Since(markedAt) > time.Second {
			if err := t.commit(t.markChangedBatch(remaining)); err != nil {
				return err
			}
			markedAt = time.Now()
		}

		n := min(len(remaining), maxPortsPerBatch)
		b := nfnl.NewBatch()
		for _, port := range remaining[:n] {
			t.writePort(b, port, changes[port])
		}
		if err := t.commit(b); err != nil {
			return err
		}
		remaining = remaining[n:]
	}
	return t.deleteIfEmpty()
}

// markChangedBatch returns a transaction that adds the ports to the table and marks them as recently changed. If the
// table has no ports yet, the transaction recreates it first.
func (t *table) markChangedBatch(ports []netip.AddrPort) *nfnl.Batch {
	b := nfnl.NewBatch()
	if len(t.installedPorts) == 0 {
		t.deleteTable(b)
		t.createTable(b)
	}

	var keys []nfnl.Element
	for _, port := range ports {
		keys = append(keys, nfnl.Element{Key: portKey(port)})
	}

	// Add, delete and add again, to restart the timeout whether or not an element already exists.
	b.AddElements(t.family, tableName, recentlyChangedSet, keys...)
	b.DeleteElements(t.family, tableName, recentlyChangedSet, keys...)
	b.AddElements(t.family, tableName, recentlyChangedSet, keys...)

	b.AddElements(t.family, tableName, portsSet, keys...)
	return b
}

// writePort adds the element changes for one port to a batch, and records them as installed. A nil want removes the
// port.
func (t *table) writePort(b *nfnl.Batch, port netip.AddrPort, want *hopTable) {
	var empty hopTable
	oldHops := cmp.Or(t.installedPorts[port], &empty)
	newHops := cmp.Or(want, &empty)

	for i, set := range hopMaps {
		var removed, added []nfnl.Element
		for bucket, newNode := range &newHops[i] {
			oldNode := oldHops[i][bucket]
			if oldNode == newNode {
				continue
			}

			key := append(portKey(port), nfnl.NativeU32(uint32(bucket))...)
			element := nfnl.Element{Key: key, Data: newNode.AsSlice()}
			if oldNode.IsValid() {
				removed = append(removed, element)
			}
			if newNode.IsValid() {
				added = append(added, element)
			}
		}
		b.DeleteElements(t.family, tableName, set, removed...)
		b.AddElements(t.family, tableName, set, added...)
	}

	t.installedPorts[port] = want
	if want == nil {
		delete(t.installedPorts, port)
		b.DeleteElements(t.family, tableName, portsSet, nfnl.Element{Key: portKey(port)})
	}
}

// deleteIfEmpty deletes the table from the kernel if it has no ports.
func (t *table) deleteIfEmpty() error {
	b := nfnl.NewBatch()
	if len(t.installedPorts) == 0 {
		t.deleteTable(b)
	}
	return t.commit(b)
}
