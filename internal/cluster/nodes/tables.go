//go:build linux

package nodes

import (
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/sys/nfnl"
)

// tableBuilder adds the chains and sets of one nftables table to a batch.
type tableBuilder struct {
	*nfnl.Batch
	nfnl.Table
	needsSavedCopyRule bool // start each chain with savedCopyRule
}

// replaceTable starts a new table. The same transaction deletes any existing table with that name.
func replaceTable(b *nfnl.Batch, t nfnl.Table) tableBuilder {
	b.AddTable(nfnl.Table{Family: t.Family, Name: t.Name})
	b.DeleteTable(t.Family, t.Name)
	b.AddTable(t)
	return tableBuilder{Batch: b, Table: t}
}

// setChain adds a chain, or replaces its rules.
func (t tableBuilder) setChain(name, kind string, hook nfnl.Hook, priority int32, rules ...exprs) {
	t.AddChain(nfnl.Chain{Family: t.Family, Table: t.Name, Name: name, Type: kind, Hook: hook, Priority: priority})
	t.FlushChain(t.Family, t.Name, name)
	if t.needsSavedCopyRule {
		t.AddRule(savedCopyRule(t.Table, name))
	}
	for _, r := range rules {
		t.AddRule(nfnl.Rule{Family: t.Family, Table: t.Name, Chain: name, Exprs: r})
	}
}

func (t tableBuilder) addSet(s nfnl.Set, elements ...nfnl.Element) {
	s.Family = t.Family
	s.Table = t.Name
	t.AddSet(s)
	t.AddElements(t.Family, t.Name, s.Name, elements...)
}

// addNameSet adds a set of strings of nftables' type ifname, which holds interface names or interface kinds.
func (t tableBuilder) addNameSet(set string, names []string) {
	var elements []nfnl.Element
	for _, name := range names {
		elements = append(elements, nfnl.Element{Key: nfnl.InterfaceName(name)})
	}
	t.addSet(nfnl.Set{Name: set, KeyType: nfnl.TypeIfName, KeyLen: nfnl.InterfaceNameSize}, elements...)
}

func tableFamily(ipv6 bool) nfnl.Family {
	if ipv6 {
		return nfnl.IPv6
	}
	return nfnl.IPv4
}

// Priorities of chains.
const (
	rawPriority         = -300 // before connections are tracked
	rangeFilterPriority = -150 // after connection tracking, and before the translation of destinations
	hostPortPriority    = nfnl.PriorityDNAT + 1
	// egressPriority runs after the SNAT of Services, so that the Services' SNAT wins: only the first chain that
	// translates a connection takes effect.
	egressPriority = nfnl.PrioritySNAT + 1
)

// addAntiSpoofingChain adds a reverse path check that drops IPv6 packets from pods with a spoofed source address. IPv4
// uses rp_filter instead. On kernels without the fib expression, the hostPort table does the check.
func (s *nsHandle) addAntiSpoofingChain(t tableBuilder) {
	if t.Family == nfnl.IPv6 && !s.lacksFib(t.Family) {
		t.setChain("sources", "filter", nfnl.Prerouting, rawPriority, allOf(matchLinkPrefix(nfnl.MetaIIFName, podLinkPrefix),
			exprs{nfnl.ReversePathCheck(nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{0})}, drop()))
	}
}

// listIPTables lists the tables of both IP families.
func listIPTables(c *nfnl.Conn) (all []nfnl.Table, err error) {
	for _, family := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		some, err := c.Tables(family)
		if err != nil {
			return nil, err
		}
		all = append(all, some...)
	}
	return all, nil
}

// deleteTables deletes the tables with one of the names, in both IP families.
func (s *nsHandle) deleteTables(names ...string) error {
	all, err := listIPTables(s.nft)
	if err != nil {
		return err
	}
	b := nfnl.NewBatch()
	for _, t := range all {
		if slices.Contains(names, t.Name) {
			b.DeleteTable(t.Family, t.Name)
		}
	}
	return s.commit(b)
}

func (s *nsHandle) commit(b *nfnl.Batch) error {
	if err := s.nft.Commit(b); err != nil {
		return fmt.Errorf("in namespace %s: %w", s.ns, err)
	}
	return nil
}

func addrType(a netip.Addr) nfnl.Type {
	if a.Is4() {
		return nfnl.TypeAddr4
	}
	return nfnl.TypeAddr6
}
