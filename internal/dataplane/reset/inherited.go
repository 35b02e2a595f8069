//go:build linux

package reset

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/wake"
)

// InheritedTableName is the name of the nftables tables of InheritedConns, one for each IP family. They have no rules,
// and exist only while they hold connections.
const InheritedTableName = "minato-inherited"

// inheritedConnsSet is the nftables map from a connection's reply addresses and ports to its conntrack flow ID.
const inheritedConnsSet = "connections"

// pruneInterval is how often InheritedConns checks whether its connections are still open.
const pruneInterval = time.Minute

// InheritedConns remembers the TCP connections of a deleted Service whose ClusterIP now belongs to a new Service. It
// stores them in nftables, so that they survive a restart of the process, but not a reboot, just like conntrack. Its
// methods are safe for concurrent use.
type InheritedConns struct {
	ns        netns.NS
	dataplane Dataplane

	writeMu sync.Mutex             // serializes updates; separate from mu so that Has does not wait for a transaction
	mu      sync.Mutex             // guards flows
	flows   map[packetTuple]uint32 // conntrack flow IDs, by the addresses and ports of replies
}

// OpenInherited loads the connections that earlier processes have recorded. The result is usable even after an error.
func OpenInherited(ns netns.NS, dataplane Dataplane) (*InheritedConns, error) {
	inherited := &InheritedConns{ns: ns, dataplane: dataplane, flows: map[packetTuple]uint32{}}
	conn, err := nfnl.Open(ns)
	if err != nil {
		return inherited, err
	}
	defer conn.Close()

	for _, family := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		err := conn.Elements(family, InheritedTableName, inheritedConnsSet, func() {}, func(e nfnl.Element) {
			inherited.flows[decodeTuple(e.Key)] = nfnl.DecodeU32(e.Data)
		})
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return inherited, err
		}
	}
	return inherited, nil
}

// Has reports whether a connection is recorded. If c has no conntrack ID, only its addresses and ports are compared.
func (ic *InheritedConns) Has(c model.Connection) bool {
	ic.mu.Lock()
	defer ic.mu.Unlock()

	id, ok := ic.flows[tupleFromBackend(c)]
	return ok && c.Protocol == model.TCP && (c.ID == id || c.ID == 0)
}

// Add records connections, in memory and in nftables.
func (ic *InheritedConns) Add(connections []model.Connection) error {
	return ic.updateFlows(func(flows map[packetTuple]uint32) error {
		for _, c := range connections {
			flows[tupleFromBackend(c)] = c.ID
		}
		return nil
	})
}

// Run calls Prune periodically until ctx is canceled, and then returns nil.
func (ic *InheritedConns) Run(ctx context.Context) error {
	for {
		if err := wake.Sleep(ctx, pruneInterval); err != nil {
			return nil
		}
		_ = ic.Prune() // on failure, retry next time; a leftover entry cannot match a new connection
	}
}

// Prune forgets the connections that are no longer open.
func (ic *InheritedConns) Prune() error {
	return ic.updateFlows(func(flows map[packetTuple]uint32) error {
		if len(flows) == 0 {
			return nil
		}

		conn, err := nfnl.Open(ic.ns)
		if err != nil {
			return err
		}
		defer conn.Close()

		for reply, id := range flows {
			flow, err := conn.FlowOfReply(unix.IPPROTO_TCP, reply.from, reply.to)
			missing := errors.Is(err, unix.ENOENT)
			if err != nil && !missing {
				return err
			}
			// A different ID means that a new connection has reused the addresses and ports.
			if missing || flow.ID != id || nfnl.IsClosedState(flow.State) {
				delete(flows, reply)
			}
		}
		return nil
	})
}

// updateFlows calls edit on a copy of the flows. If edit changed the copy, it replaces the tables in one transaction.
func (ic *InheritedConns) updateFlows(edit func(map[packetTuple]uint32) error) error {
	ic.writeMu.Lock()
	defer ic.writeMu.Unlock()

	flows := maps.Clone(ic.flows)
	if err := edit(flows); err != nil {
		return err
	}
	if maps.Equal(flows, ic.flows) {
		return nil
	}

	if err := ic.dataplane.Commit(newReplaceBatch(ic.flows, flows)); err != nil {
		return fmt.Errorf("write the table %s: %w", InheritedTableName, err)
	}

	ic.mu.Lock()
	defer ic.mu.Unlock()
	ic.flows = flows
	return nil
}

// newReplaceBatch returns the transaction that replaces the stored flows in before with those in after. It deletes the
// table of an IP family that has no flows left.
func newReplaceBatch(before, after map[packetTuple]uint32) *nfnl.Batch {
	elementsByFamily := map[nfnl.Family][]nfnl.Element{}
	// Include the families that had flows before, so that their tables are deleted even if no flow is left.
	for d := range before {
		elementsByFamily[d.family()] = nil
	}
	for d, id := range after {
		e := nfnl.Element{Key: d.encodeKey(), Data: binary.BigEndian.AppendUint32(nil, id)}
		elementsByFamily[d.family()] = append(elementsByFamily[d.family()], e)
	}

	b := nfnl.NewBatch()
	for family, elements := range elementsByFamily {
		table := nfnl.Table{Family: family, Name: InheritedTableName, Comment: "connections of deleted Services"}
		b.AddTable(table) // create the table first, because deleting a missing table fails
		b.DeleteTable(family, InheritedTableName)
		if len(elements) == 0 {
			continue
		}

		set := newTupleSet(family, InheritedTableName, inheritedConnsSet)
		set.Flags = nfnl.Map
		set.DataType = nfnl.TypeMark
		set.DataLen = 4

		b.AddTable(table)
		b.AddSet(set)
		b.AddElements(family, InheritedTableName, inheritedConnsSet, elements...)
	}
	return b
}

// RemoveInherited deletes the tables of InheritedConns, if they exist.
func RemoveInherited(ns netns.NS, dataplane Dataplane) error {
	return nfnl.RemoveTables(ns, InheritedTableName, dataplane.Commit)
}
