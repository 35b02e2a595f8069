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

// InheritedTableName is the name of the tables of Inherited, one for each IP family. They have no rules, and exist only
// while they have connections.
const InheritedTableName = "minato-inherited"

// setInherited maps the direction from the backend to the client to the id of the flow.
const setInherited = "connections"

// pruneInterval is how often Inherited looks whether its connections are still open.
const pruneInterval = time.Minute

// InheritedConns remembers the TCP connections that a deleted Service has left at the ClusterIP of a new one. It keeps
// them in nftables, which outlives the process and ends with conntrack. Its methods may be called from any goroutine.
type InheritedConns struct {
	ns        netns.NS
	dataplane Dataplane

	writeMu sync.Mutex // held during transactions, for which Has must not wait
	mu      sync.Mutex
	flows   map[direction]uint32
}

// OpenInherited reads what earlier processes have recorded. The result is usable even after an error.
func OpenInherited(ns netns.NS, dataplane Dataplane) (*InheritedConns, error) {
	in := &InheritedConns{ns: ns, dataplane: dataplane, flows: map[direction]uint32{}}
	conn, err := nfnl.Open(ns)
	if err != nil {
		return in, err
	}
	defer conn.Close()

	for _, f := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		err := conn.Elements(f, InheritedTableName, setInherited, func() {}, func(e nfnl.Element) {
			in.flows[decodeDirection(e.Key)] = nfnl.DecodeU32(e.Data)
		})
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return in, err
		}
	}
	return in, nil
}

// Has reports whether a connection was added. If its ID is unknown, as in `minato flows`, the addresses decide.
func (in *InheritedConns) Has(c model.Connection) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	id, ok := in.flows[fromBackend(c)]
	return ok && c.Protocol == model.TCP && (c.ID == id || c.ID == 0)
}

// Add records connections.
func (in *InheritedConns) Add(connections []model.Connection) error {
	return in.updateFlows(func(flows map[direction]uint32) error {
		for _, c := range connections {
			flows[fromBackend(c)] = c.ID
		}
		return nil
	})
}

// Run calls Prune from time to time until ctx ends, and then returns nil.
func (in *InheritedConns) Run(ctx context.Context) error {
	for wake.Sleep(ctx, pruneInterval) == nil {
		_ = in.Prune() // the next call tries again, and a stale element matches no other flow
	}
	return nil
}

// Prune forgets the connections that have ended.
func (in *InheritedConns) Prune() error {
	return in.updateFlows(func(flows map[direction]uint32) error {
		if len(flows) == 0 {
			return nil
		}

		conn, err := nfnl.Open(in.ns)
		if err != nil {
			return err
		}
		defer conn.Close()

		for d, id := range flows {
			flow, err := conn.FlowOfReply(unix.IPPROTO_TCP, d.from, d.to)
			if err != nil && !errors.Is(err, unix.ENOENT) {
				return err
			}
			if err != nil || flow.ID != id || nfnl.IsClosedState(flow.State) {
				delete(flows, d)
			}
		}
		return nil
	})
}

// updateFlows lets edit change a copy of the flows, and then replaces the tables in one transaction.
func (in *InheritedConns) updateFlows(edit func(map[direction]uint32) error) error {
	in.writeMu.Lock()
	defer in.writeMu.Unlock()

	flows := maps.Clone(in.flows)
	if err := edit(flows); err != nil || maps.Equal(flows, in.flows) {
		return err
	}
	if err := in.dataplane.Commit(newReplaceBatch(in.flows, flows)); err != nil {
		return fmt.Errorf("write the table %s: %w", InheritedTableName, err)
	}

	in.mu.Lock()
	defer in.mu.Unlock()

	in.flows = flows
	return nil
}

func newReplaceBatch(before, after map[direction]uint32) *nfnl.Batch {
	elements := map[nfnl.Family][]nfnl.Element{}
	for d := range before {
		elements[d.family()] = nil
	}

	for d, id := range after {
		e := nfnl.Element{Key: d.encodeKey(), Data: binary.BigEndian.AppendUint32(nil, id)}
		elements[d.family()] = append(elements[d.family()], e)
	}

	b := nfnl.NewBatch()
	for f, some := range elements {
		table := nfnl.Table{Family: f, Name: InheritedTableName, Comment: "connections of deleted Services"}
		b.AddTable(table) // deleting a missing table would fail
		b.DeleteTable(f, InheritedTableName)
		if len(some) == 0 {
			continue
		}

		set := directionSet(f, InheritedTableName, setInherited)
		set.Flags = nfnl.Map
		set.DataType = nfnl.TypeMark
		set.DataLen = 4
		b.AddTable(table)
		b.AddSet(set)
		b.AddElements(f, InheritedTableName, setInherited, some...)
	}
	return b
}

// RemoveInherited deletes the tables of Inherited, if there are any.
func RemoveInherited(ns netns.NS, dataplane Dataplane) error {
	return nfnl.RemoveTables(ns, InheritedTableName, dataplane.Commit)
}
