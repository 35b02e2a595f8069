//go:build linux

package kernel

import (
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"slices"

	"minato/internal/dataplane/policy"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// Node describes a node to the Applier.
type Node struct {
	Name     string
	Netns    netns.NS
	Families []Family
	// Commit, if not nil, commits nftables batches. It lets the code that programs Services know about these commits,
	// which it would otherwise mistake for changes by another process.
	Commit func(*nfnl.Batch) error
}

// node writes the tables of one node.
type node struct {
	Node
	conn               *nfnl.Conn
	auditOnly          bool
	blocksIPv6FromPods bool   // in an IPv4-only cluster, keep pods from reaching the node over IPv6
	tableName          string // the table in use; empty if there is none
	generation         uint32 // nftables generation number at the last checkRules
}

// tableLayouts returns the layout of the node's current table for each IP family. In an IPv4-only cluster, it may add
// an IPv6 table that blocks traffic from pods to the node.
func (n *node) tableLayouts() (layouts []tableLayout) {
	for _, f := range n.Families {
		layouts = append(layouts, tableLayout{Family: f, name: n.tableName, auditOnly: n.auditOnly})
	}
	if n.blocksIPv6FromPods {
		ipv6 := Family{ClusterDNS: netip.IPv6Unspecified()}
		layouts = append(layouts, tableLayout{Family: ipv6, name: n.tableName, dropsPodToNodeOnly: true})
	}
	return layouts
}

// prepareTable creates a table with all elements of plan, under the first name that no active table has. The table
// drops nothing until activateTable is called.
func (n *node) prepareTable(plan *policy.Plan) error {
	// A table is active if its forward chain has rules.
	for _, name := range TableNames() {
		n.tableName = name
		rules, err := n.conn.Rules(nfnl.FamilyOf(n.Families[0].ClusterDNS), n.tableName, chainForward)
		if err != nil {
			return err
		}
		if len(rules) == 0 {
			break
		}
	}

	b := nfnl.NewBatch()
	for _, l := range n.tableLayouts() {
		table := nfnl.Table{Family: l.nftFamily(), Name: l.name, Comment: "minato NetworkPolicies"}
		b.AddTable(nfnl.Table{Family: l.nftFamily(), Name: l.name}) // so that the delete succeeds if there is no such table
		b.DeleteTable(l.nftFamily(), l.name)
		b.AddTable(table)
		for _, s := range l.buildSets() {
			b.AddSet(s)
		}

		chains := l.buildChains()
		for _, c := range chains {
			b.AddChain(c.Chain)
		}

		// The filtering base chains stay empty until activateTable.
		for _, c := range chains {
			if !c.isFilterBaseChain() {
				c.addRules(b)
			}
		}

		for set, elements := range l.elementsBySet(plan.Elements()) {
			b.AddElements(l.nftFamily(), l.name, set, elements...)
		}
	}
	return n.Commit(b)
}

// activateTable adds the rules of the filtering base chains, so that the prepared table starts to enforce policies.
func (n *node) activateTable() error {
	b := nfnl.NewBatch()
	for _, l := range n.tableLayouts() {
		for _, c := range l.buildChains() {
			if c.isFilterBaseChain() {
				c.addRules(b)
			}
		}
	}
	return n.Commit(b)
}

// staleTables returns the policy tables that are not in use. Another release of minato may have created them.
func (n *node) staleTables() (stale []nfnl.Table, err error) {
	for _, family := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		tables, err := n.conn.Tables(family)
		if err != nil {
			return nil, err
		}
		for _, t := range tables {
			if t.Name != n.tableName && slices.Contains(TableNames(), t.Name) {
				stale = append(stale, t)
			}
		}
	}
	return stale, nil
}

// deactivateTables flushes the filtering base chains of tables, so that they accept everything. This must precede their
// deletion: a packet that is traversing a table as it is deleted would find no elements, and be dropped.
func (n *node) deactivateTables(tables []nfnl.Table) error {
	b := nfnl.NewBatch()
	for _, t := range tables {
		chains, err := n.conn.Chains(t.Family, t.Name)
		if err != nil {
			return err
		}
		for _, c := range chains {
			if (chain{Chain: c}).isFilterBaseChain() {
				b.FlushChain(c.Family, c.Table, c.Name)
			}
		}
	}
	return n.Commit(b)
}

func (n *node) deleteTables(tables []nfnl.Table) error {
	b := nfnl.NewBatch()
	for _, t := range tables {
		b.DeleteTable(t.Family, t.Name)
	}
	return n.Commit(b)
}

// applyStep applies a step to all of the node's tables in one transaction.
func (n *node) applyStep(step policy.Step) error {
	b := nfnl.NewBatch()
	for _, l := range n.tableLayouts() {
		for _, op := range step {
			for set, e := range l.encodeElement(op.Element) {
				if op.Delete {
					b.DeleteElements(l.nftFamily(), l.name, set, e)
				} else {
					b.AddElements(l.nftFamily(), l.name, set, e)
				}
			}
		}
	}
	return n.Commit(b)
}

// encodeElement yields the nftables elements for an element of the plan, each with the name of its set. It yields
// nothing for an address of the other IP family, or for the table that only blocks IPv6.
func (l tableLayout) encodeElement(e policy.Element) iter.Seq2[string, nfnl.Element] {
	return func(yield func(string, nfnl.Element) bool) {
		otherFamily := e.Addrs.IsValid() && e.Addrs.Addr().Is6() != l.ClusterDNS.Is6()
		if l.dropsPodToNodeOnly || otherFamily {
			return
		}

		// The data of each map starts with a zero word, which works around a crash of nft 1.0.6; see tableLayout.
		addr := e.Addrs.Addr().AsSlice()
		id := nfnl.NativeU32(e.Key[0])
		zero := nfnl.NativeU32(0)
		value := slices.Concat(zero, nfnl.NativeU32(e.Value[0]))
		set := string(e.Set)
		secondKey := e.Key[1]

		switch e.Set {
		// A pod gets two elements: one selects its policies, and the other lets it connect to itself.
		case policy.PodSubjectMap:
			subjects := slices.Concat(value, nfnl.NativeU32(e.Value[1]))
			if yield(set, nfnl.Element{Key: addr, Data: subjects}) {
				yield(podToItselfSet, nfnl.Element{Key: slices.Concat(addr, addr)})
			}
		case policy.PeerClassMap:
			prefixLen := nfnl.NativeU32(uint32(e.Addrs.Bits()))
			yield(set, nfnl.Element{Key: slices.Concat(addr, prefixLen), Data: value})
		case policy.GrantMap:
			yield(set, nfnl.Element{Key: slices.Concat(id, zero, nfnl.NativeU32(secondKey)), Data: value})
		case policy.PortSet, policy.PortPageSet:
			// The protocol and the big-endian port are each padded to a 4-byte register.
			key := append(id, byte(secondKey>>16), 0, 0, 0, byte(secondKey>>8), byte(secondKey), 0, 0)
			yield(set, nfnl.Element{Key: key})
		}
	}
}

func (l tableLayout) elementsBySet(elements iter.Seq[policy.Element]) map[string][]nfnl.Element {
	bySet := map[string][]nfnl.Element{}
	for planned := range elements {
		for set, e := range l.encodeElement(planned) {
			bySet[set] = append(bySet[set], e)
		}
	}
	return bySet
}

// checkRules returns an error if another process has changed the number of rules, as `nft flush ruleset` does, or has
// made a table dormant.
func (n *node) checkRules() error {
	generation, err := n.conn.Generation()
	// If the generation is unchanged, nothing was committed since the last check.
	if err != nil || generation == n.generation {
		return err
	}

	for _, l := range n.tableLayouts() {
		rules, err := n.conn.Rules(l.nftFamily(), l.name, "")
		if err != nil {
			return err
		}

		tables, err := n.conn.Tables(l.nftFamily())
		if err != nil {
			return err
		}

		want := 0
		for _, c := range l.buildChains() {
			want += len(c.rules)
		}

		dormant := slices.ContainsFunc(tables, func(t nfnl.Table) bool { return t.Name == l.name && t.Dormant })
		if len(rules) != want || dormant {
			return fmt.Errorf("another program has changed table %s %s", l.nftFamily(), l.name)
		}
	}

	n.generation = generation
	return nil
}

// compareWithPlan returns an error if checkRules fails, or if the elements in the kernel differ from plan.
func (n *node) compareWithPlan(plan *policy.Plan) error {
	if err := n.checkRules(); err != nil {
		return err
	}

	for _, l := range n.tableLayouts() {
		planned := l.elementsBySet(plan.Elements())
		for _, s := range l.buildSets() {
			// Skip the sets that record denied connections. Packets fill them, so they are not part of the plan.
			if s.Flags&nfnl.Dynamic != 0 {
				continue
			}

			want, got := map[string]string{}, map[string]string{}
			for _, e := range planned[s.Name] {
				want[string(e.Key)] = string(e.Data)
			}

			restart := func() { clear(got) }
			collect := func(e nfnl.Element) { got[string(e.Key)] = string(e.Data) }
			err := n.conn.Elements(l.nftFamily(), l.name, s.Name, restart, collect)
			if err != nil {
				return err
			}
			if !maps.Equal(want, got) {
				return fmt.Errorf("another program has changed set %s of table %s %s", s.Name, l.nftFamily(), l.name)
			}
		}
	}
	return nil
}
