//go:build linux

package relay

import (
	"encoding/binary"
	"maps"
	"net/netip"
	"slices"
	"time"

	"minato/internal/sys/nfnl"
)

// element is an entry in one of the nftables sets or maps, without the load balancer address with which its key starts.
type element struct {
	setName     string
	portOrIndex uint16     // the second part of the key, if the set has one
	nodeAddr    netip.Addr // the map value; zero in a plain set
	expiresAt   time.Time  // zero unless the set's elements expire
}

// toNetlink encodes the element for the given load balancer address. It does not set the timeout.
func (e element) toNetlink(addr netip.Addr) nfnl.Element {
	key := addr.AsSlice()
	if keyHasPortOrIndex(e.setName) {
		key = binary.BigEndian.AppendUint16(key, e.portOrIndex)
		key = append(key, 0, 0) // padding to four bytes
	}
	return nfnl.Element{Key: key, Data: e.nodeAddr.AsSlice()}
}

// tables manages the relay's nftables table in each IP family. A family without moved addresses has no table, and so
// adds no cost per packet.
//
// Tables are updated in place, because a packet that arrives while a table is being replaced may match neither version,
// and its connection would be reset.
type tables struct {
	conn              *nfnl.Conn
	installedElements map[netip.Addr][]element // the elements in the kernel
	pendingElements   map[netip.Addr][]element // the changes that have not been written to the kernel yet
	addrCounts        map[nfnl.Family]int      // how many addresses have installed elements
	linkNameInRules   map[nfnl.Family]string   // the interface that the rules match; empty until they are written
}

func newTables(conn *nfnl.Conn) *tables {
	t := &tables{conn: conn, pendingElements: map[netip.Addr][]element{}}
	t.readKernel()
	return t
}

// readKernel reloads the installed elements from the kernel, and makes the next commit rewrite the rules.
func (t *tables) readKernel() {
	t.installedElements = map[netip.Addr][]element{}
	t.addrCounts = map[nfnl.Family]int{}
	t.linkNameInRules = map[nfnl.Family]string{}

	for _, family := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		for _, set := range allSets() {
			_ = t.readSet(family, set) // the table may be missing
		}
	}
}

// readSet reads one set from the kernel into t.installedElements.
func (t *tables) readSet(family nfnl.Family, set string) error {
	addrLen := family.Header().AddrLen
	return t.conn.Elements(family, tableName, set, func() {}, func(raw nfnl.Element) {
		addr, _ := netip.AddrFromSlice(raw.Key[:addrLen])
		e := element{setName: set}
		e.nodeAddr, _ = netip.AddrFromSlice(raw.Data)
		if keyHasPortOrIndex(set) {
			e.portOrIndex = binary.BigEndian.Uint16(raw.Key[addrLen:])
		}

		if !slices.Contains(t.installedElements[addr], e) {
			t.setInstalled(addr, append(t.installedElements[addr], e))
		}
	})
}

// setInstalled records the elements that the kernel has for an address, and keeps addrCounts up to date.
func (t *tables) setInstalled(addr netip.Addr, elements []element) {
	family := nfnl.FamilyOf(addr)
	if len(t.installedElements[addr]) > 0 {
		t.addrCounts[family]--
	}
	delete(t.installedElements, addr)

	if len(elements) > 0 {
		t.addrCounts[family]++
		t.installedElements[addr] = elements
	}
}

// setDesired queues the elements that an address should have. It queues nothing if the kernel already has these
// elements, and this process has already written the table's rules.
func (t *tables) setDesired(addr netip.Addr, want []element) {
	delete(t.pendingElements, addr)
	needsRules := len(want) > 0 && t.linkNameInRules[nfnl.FamilyOf(addr)] == ""
	if needsRules || !slices.Equal(t.installedElements[addr], want) {
		t.pendingElements[addr] = want
	}
}

func (t *tables) discardPending() { t.pendingElements = map[netip.Addr][]element{} }

// lacksRules reports whether another process has changed the number of rules in a chain that this process has written.
// Other chains do not count, because a repair would leave them as they are.
func (t *tables) lacksRules() (bool, error) {
	for family, linkName := range t.linkNameInRules {
		installed, err := t.conn.Rules(family, tableName, "")
		if err != nil {
			return false, err
		}

		installedCounts := countByChain(installed)
		for chain, want := range countByChain(buildRules(family, linkName)) {
			if installedCounts[chain] != want {
				return true, nil
			}
		}
	}
	return false, nil
}

// expiryTolerance is how much earlier than planned an element may expire, because the kernel's clock is coarse.
const expiryTolerance = time.Second

// lacksElements reports whether the kernel has lost an element that this process has written, and that is not about to
// expire.
func (t *tables) lacksElements(now time.Time) (bool, error) {
	inKernel := tables{conn: t.conn, installedElements: map[netip.Addr][]element{}, addrCounts: map[nfnl.Family]int{}}
	for family := range t.linkNameInRules {
		for _, set := range allSets() {
			if err := inKernel.readSet(family, set); err != nil {
				return false, err
			}
		}
	}

	for addr, elements := range t.installedElements {
		if t.linkNameInRules[nfnl.FamilyOf(addr)] == "" {
			continue // a previous process has written these elements
		}
		for _, e := range elements {
			mayHaveExpired := hasTimeout(e.setName) && e.expiresAt.Sub(now) < expiryTolerance
			e.expiresAt = time.Time{} // readSet does not know it
			if !mayHaveExpired && !slices.Contains(inKernel.installedElements[addr], e) {
				return true, nil
			}
		}
	}
	return false, nil
}

func countByChain(rules []nfnl.Rule) map[string]int {
	counts := map[string]int{}
	for _, rule := range rules {
		counts[rule.Chain]++
	}
	return counts
}

// commit applies the pending changes in one transaction. If the kernel rejects it, for example after
// `nft flush ruleset`, commit rereads the kernel's state and retries once.
func (t *tables) commit(linkName string, now time.Time) error {
	err := t.conn.Commit(t.buildBatch(linkName, now))
	if err != nil {
		t.resync()
		err = t.conn.Commit(t.buildBatch(linkName, now))
	}
	if err != nil {
		t.resync()
		return err
	}

	t.discardPending()
	return nil
}

// resync rereads the kernel, which may differ from installedElements, and queues every address as a pending change.
func (t *tables) resync() {
	maps.Copy(t.installedElements, t.pendingElements)
	t.pendingElements = t.installedElements

	t.readKernel()
	for addr := range t.installedElements {
		if _, wanted := t.pendingElements[addr]; !wanted {
			t.pendingElements[addr] = nil
		}
	}
}

// buildBatch returns a transaction with the pending changes, and records them as installed. The transaction also
// creates or deletes the tables as needed.
func (t *tables) buildBatch(linkName string, now time.Time) *nfnl.Batch {
	b := nfnl.NewBatch()
	changedFamilies := map[nfnl.Family]bool{}
	for addr, want := range t.pendingElements {
		family := nfnl.FamilyOf(addr)
		changedFamilies[family] = true
		// Write the rules the first time that a family is used, and again if the node's interface has changed.
		if t.linkNameInRules[family] != linkName {
			installTable(b, family, linkName)
			t.linkNameInRules[family] = linkName
		}

		writeElementDiff(b, addr, t.installedElements[addr], want, now)
		t.setInstalled(addr, want)
	}

	for family := range changedFamilies {
		if t.addrCounts[family] == 0 {
			b.DeleteTable(family, tableName)
			delete(t.linkNameInRules, family)
		}
	}
	return b
}

// writeElementDiff adds operations to b that replace an address's installed elements with the wanted ones. Wanted
// elements that have already expired are skipped.
func writeElementDiff(b *nfnl.Batch, addr netip.Addr, installed, want []element, now time.Time) {
	family := nfnl.FamilyOf(addr)
	for _, e := range installed {
		if slices.Contains(want, e) {
			continue
		}
		if hasTimeout(e.setName) {
			// The element may have expired. Add it first, so that the deletion cannot fail.
			b.AddElements(family, tableName, e.setName, e.toNetlink(addr))
		}
		b.DeleteElements(family, tableName, e.setName, e.toNetlink(addr))
	}

	for _, e := range want {
		if slices.Contains(installed, e) {
			continue
		}
		added := e.toNetlink(addr)
		if hasTimeout(e.setName) {
			remainingMS := e.expiresAt.Sub(now).Milliseconds()
			if remainingMS <= 0 {
				continue
			}
			added.TimeoutMS = uint64(remainingMS)
		}
		b.AddElements(family, tableName, e.setName, added)
	}
}
