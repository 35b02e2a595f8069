//go:build linux

package nodes

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// PortMapping forwards a port of a node to a port of a pod on it (hostPort).
type PortMapping struct {
	Protocol uint8      // as in the IP header
	HostAddr netip.Addr // the zero value means every address of the node, and 127.0.0.1
	HostPort uint16
	PodPort  uint16
}

// The sets of a node's hostPort table. They are the record of the mappings, so each element has the name of its pod's
// veth as a comment. If a Service uses the same port, the Service wins: its chains run first.
const (
	podSourcesSet = "sources" // veth . pod IP: valid source addresses; see checksPodSources
	hostPortsSet  = "ports"   // host IP . protocol . port -> pod IP . port
	hairpinSet    = "own"     // pod IP . pod IP: matches a pod that connects to its own hostPort
)

func hostPortTableName(instance string) string { return TableName(instance) + "-ports" }

// hostPortTables manages a node's hostPort tables, one for each IP family.
type hostPortTables struct {
	*nsHandle
	tableName   string
	nodeAddrs   []netip.Addr // the node's address in each family
	tablesExist bool         // false until there is something to store in them
	// knownElements caches each table's elements by set name, to restore them if a firewall deletes the table.
	knownElements [2]map[string][]nfnl.Element
	// backupFile holds knownElements for the next process, in case a firewall deletes the table while none runs. It is
	// empty for a virtual node, whose namespace has no firewall.
	backupFile   string
	localAddrs   [2]localAddrMatcher // per IP family: the addresses that the current rules match
	fingerprints [2]string           // per IP family: rulesFingerprint after the last repair
}

func (m *hostPortTables) table(i int) hostPortTable {
	table := nfnl.Table{Family: nfnl.FamilyOf(m.nodeAddrs[i]), Name: m.tableName}
	return hostPortTable{table, m.nodeAddrs[i], m.localAddrs[i]}
}

// setMappings replaces the hostPorts of the pod whose veth is named link. pod holds the pod's addresses, and is empty
// if the pod was removed. The caller must hold the node's mutex.
func (m *hostPortTables) setMappings(link string, pod []netip.Prefix, ports []PortMapping) error {
	if len(ports) == 0 && !m.tablesExist {
		return nil
	}
	// repair also refreshes knownElements from the kernel.
	if err := m.repair(); err != nil {
		return err
	}

	b := nfnl.NewBatch()
	// Conntrack entries become stale for both the new and the old ports, so collect them all.
	changed := slices.Clone(ports)
	next := m.knownElements
	for i := range m.nodeAddrs {
		t := m.table(i)
		t.addRules(b)
		old := m.knownElements[i]
		changed = append(changed, t.mappingsOfLink(old, link)...)
		var podAddr netip.Addr
		if len(pod) > 0 {
			podAddr = pod[i].Addr()
		}
		next[i] = t.replaceMappings(b, old, link, podAddr, ports)
	}

	if err := m.commit(b); err != nil {
		return fmt.Errorf("map ports: %w", err)
	}

	m.tablesExist = true
	m.knownElements = next
	return errors.Join(m.writeBackup(), m.deleteStaleFlows(changed))
}

// repair rewrites outdated rules, and restores lost hostPorts of pods that still exist. It keeps hostPorts that it does
// not know, because the old minato process may have added them during a handover. The caller must hold the node's
// mutex.
func (m *hostPortTables) repair() error {
	b := nfnl.NewBatch()
	next := m.knownElements
	localAddrs := m.localAddrs
	var restored []PortMapping
	var rewritten []int // indexes of the families whose rules are rewritten
	for i := range m.nodeAddrs {
		t := m.table(i)
		inKernel, err := t.readElements(m.nft)
		if err != nil {
			return err
		}

		rules, err := m.nft.Rules(t.Family, t.Name, "")
		if err != nil {
			return err
		}
		if t.localAddrs, err = m.readLocalAddrs(t.Family); err != nil {
			return err
		}

		localAddrs[i] = t.localAddrs
		m.tablesExist = m.tablesExist || len(rules) > 0
		if m.tablesExist && m.rulesOutdated(i, rules, t.localAddrs) {
			t.addRules(b)
			rewritten = append(rewritten, i)
		}

		// Restore cached elements that are missing from the kernel, if their pod's veth (named in the comment) still exists.
		for set, elements := range m.knownElements[i] {
			for _, e := range elements {
				if slices.ContainsFunc(inKernel[set], func(h nfnl.Element) bool { return slices.Equal(h.Key, e.Key) }) {
					continue
				}

				link, err := m.findLink(e.Comment)
				if err != nil {
					return err
				}
				if link != nil {
					b.AddElements(t.Family, t.Name, set, e)
					inKernel[set] = append(inKernel[set], e)
					restored = append(restored, t.mappingsOfLink(map[string][]nfnl.Element{set: {e}}, e.Comment)...)
				}
			}
		}
		next[i] = inKernel
	}

	if err := m.commit(b); err != nil {
		return fmt.Errorf("restore mapped ports: %w", err)
	}

	m.knownElements = next
	m.localAddrs = localAddrs
	// Fingerprint the rules as the kernel lists them, for the next comparison.
	for _, i := range rewritten {
		// on error, the fingerprint mismatch causes another rewrite
		rules, _ := m.nft.Rules(m.table(i).Family, m.tableName, "")
		m.fingerprints[i] = rulesFingerprint(rules)
	}
	return m.deleteStaleFlows(restored)
}

// rulesOutdated reports whether the rules of a family's table are missing, were changed, or list old addresses.
func (m *hostPortTables) rulesOutdated(family int, rules []nfnl.Rule, localAddrs localAddrMatcher) bool {
	return len(rules) == 0 ||
		rulesFingerprint(rules) != m.fingerprints[family] ||
		!slices.Equal(localAddrs.prefixes, m.localAddrs[family].prefixes)
}

// loadExisting finds mappings from an earlier run of this program, and removes those whose pods were deleted since.
func (m *hostPortTables) loadExisting() error {
	b := nfnl.NewBatch()
	for i := range m.nodeAddrs {
		t := m.table(i)
		old, err := t.readElements(m.nft)
		if err != nil {
			return err
		}

		for set, elements := range old {
			for _, e := range elements {
				m.tablesExist = true
				link, err := m.findLink(e.Comment) // an element's comment names its pod's link
				if err != nil {
					return err
				}
				if link == nil {
					b.DeleteElements(t.Family, t.Name, set, nfnl.Element{Key: e.Key})
				}
			}
		}
	}

	if err := m.commit(b); err != nil {
		return err
	}
	if err := m.readBackup(); err != nil {
		return err
	}
	if err := m.repair(); err != nil {
		return err
	}
	return m.writeBackup()
}

// hostPortTable is a node's nftables table for hostPorts, in one IP family.
type hostPortTable struct {
	nfnl.Table
	nodeAddr   netip.Addr
	localAddrs localAddrMatcher
}

// readElements reads the table's elements from the kernel, keyed by set name. A missing table has no elements.
func (t hostPortTable) readElements(conn *nfnl.Conn) (map[string][]nfnl.Element, error) {
	elements := make(map[string][]nfnl.Element)
	for _, set := range []string{hostPortsSet, hairpinSet, podSourcesSet} {
		err := conn.Elements(t.Family, t.Name, set, func() { delete(elements, set) }, func(e nfnl.Element) {
			elements[set] = append(elements[set], nfnl.Element{
				Key:     slices.Clone(e.Key),
				Data:    slices.Clone(e.Data),
				Comment: e.Comment,
			})
		})
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return nil, err
		}
	}
	return elements, nil
}

// mappingsOfLink returns the hostPorts of the pod whose veth is named link.
func (t hostPortTable) mappingsOfLink(old map[string][]nfnl.Element, link string) (mappings []PortMapping) {
	for _, e := range old[hostPortsSet] {
		after := e.Key[t.nodeAddr.BitLen()/8:] // protocol and port; see portKey
		if e.Comment == link {
			mappings = append(mappings, PortMapping{Protocol: after[0], HostPort: binary.BigEndian.Uint16(after[4:])})
		}
	}
	return mappings
}

// replaceMappings adds commands to b that replace the hostPorts of the pod whose veth is named link. They also remove
// other pods' mappings for the same ports. The result is the table's elements after the commit.
func (t hostPortTable) replaceMappings(b *nfnl.Batch, old map[string][]nfnl.Element, link string, pod netip.Addr,
	ports []PortMapping) map[string][]nfnl.Element {
	next := map[string][]nfnl.Element{}
	wanted := map[string][]nfnl.Element{}
	for _, p := range ports {
		for _, addr := range t.hostAddrs(p) {
			key := portKey(addr, p.Protocol, p.HostPort)
			// The value is the pod's address and port, padded to 4 bytes.
			target := append(pod.AsSlice(), binary.BigEndian.AppendUint16(nil, p.PodPort)...)
			wanted[hostPortsSet] = append(wanted[hostPortsSet], nfnl.Element{
				Key:     key,
				Data:    append(target, 0, 0),
				Comment: link,
			})
		}
	}

	if len(ports) > 0 {
		wanted[hairpinSet] = []nfnl.Element{{Key: append(pod.AsSlice(), pod.AsSlice()...), Comment: link}}
	}
	if t.checksPodSources() && pod.IsValid() {
		wanted[podSourcesSet] = []nfnl.Element{podSourceElement(link, pod)}
	}

	for set, elements := range old {
		for _, e := range elements {
			replaced := slices.ContainsFunc(wanted[set], func(w nfnl.Element) bool { return slices.Equal(w.Key, e.Key) })
			if e.Comment == link || replaced {
				b.DeleteElements(t.Family, t.Name, set, nfnl.Element{Key: e.Key})
			} else {
				next[set] = append(next[set], e)
			}
		}
	}

	for set, elements := range wanted {
		b.AddElements(t.Family, t.Name, set, elements...)
		next[set] = append(next[set], elements...)
	}
	return next
}

// hostAddrs returns the host addresses of a mapping that belong to the table's family.
func (t hostPortTable) hostAddrs(p PortMapping) []netip.Addr {
	switch {
	case p.HostAddr.IsValid() && !p.HostAddr.IsUnspecified() && p.HostAddr.Is4() != t.nodeAddr.Is4():
		return nil
	case p.HostAddr.IsValid() && !p.HostAddr.IsUnspecified():
		return []netip.Addr{p.HostAddr}
	case t.nodeAddr.Is4():
		return []netip.Addr{t.nodeAddr, loopback4}
	}
	return []netip.Addr{t.nodeAddr} // Linux cannot forward packets to ::1
}

var loopback4 = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// portKey returns a key of hostPortsSet. nftables pads each part of a concatenation to 4 bytes.
func portKey(addr netip.Addr, protocol uint8, port uint16) []byte {
	return append(addr.AsSlice(), protocol, 0, 0, 0, byte(port>>8), byte(port), 0, 0)
}

// usesLoopback reports whether a mapping includes a loopback address. The kernel forwards packets from loopback
// addresses only on links with route_localnet.
func usesLoopback(ports []PortMapping) bool {
	return slices.ContainsFunc(ports, func(p PortMapping) bool {
		return !p.HostAddr.IsValid() || p.HostAddr.IsUnspecified() || p.HostAddr.IsLoopback()
	})
}

// addRules creates the table or replaces its rules. It does not touch the elements.
func (t hostPortTable) addRules(b *nfnl.Batch) {
	addr, kind := t.nodeAddr, addrType(t.nodeAddr)
	addrLen := uint32(addr.BitLen() / 8)
	addrRegisters := int(addrLen / 4) // a register holds 4 bytes
	b.AddTable(t.Table)
	tbl := tableBuilder{Batch: b, Table: t.Table}
	tbl.addSet(nfnl.Set{
		Name:     hostPortsSet,
		Flags:    nfnl.Map,
		KeyType:  nfnl.Concat(kind, nfnl.TypeProto, nfnl.TypePort),
		KeyLen:   addrLen + 8,
		DataType: nfnl.Concat(kind, nfnl.TypePort),
		DataLen:  addrLen + 4,
	})

	tbl.addSet(nfnl.Set{Name: hairpinSet, KeyType: nfnl.Concat(kind, kind), KeyLen: 2 * addrLen})
	// The lookup key (host IP, protocol, port) occupies the first registers. The result (pod IP, port) goes right after
	// it.
	target := nfnl.R(addrRegisters + 2)

	// DNAT packets to a mapped port, but only for local addresses: a hostIP may belong to another machine.
	toPod := t.localAddrs.rules(exprs{
		nfnl.Payload(nfnl.NetworkHeader, nfnl.DestinationOffset(addr), addrLen, nfnl.R(0)),
		nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(addrRegisters)), nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(addrRegisters+1)),
		nfnl.LookupMap(hostPortsSet, nfnl.R(0), target), nfnl.Counter(),
		nfnl.DNAT(t.Family, target, nfnl.R(2*addrRegisters+2)),
	})

	tbl.setChain("prerouting", "nat", nfnl.Prerouting, hostPortPriority, toPod...)
	tbl.setChain("output", "nat", nfnl.Output, hostPortPriority, toPod...)

	// SNAT connections from a pod to itself, and from the node's loopback.
	asNode := exprs{nfnl.Immediate(nfnl.R(0), addr.AsSlice()), nfnl.SNAT(t.Family, nfnl.R(0))}
	toItself := exprs{
		nfnl.Payload(nfnl.NetworkHeader, nfnl.SourceOffset(addr), addrLen, nfnl.R(0)),
		nfnl.Payload(nfnl.NetworkHeader, nfnl.DestinationOffset(addr), addrLen, nfnl.R(addrRegisters)),
		nfnl.Lookup(hairpinSet, nfnl.R(0)),
	}

	rules := []exprs{allOf(toItself, asNode)}
	guard := t.antiSpoofingRules(tbl)
	if addr.Is4() {
		loopback := netip.PrefixFrom(loopback4, 8)
		fromLoopback := allOf(matchPrefix(nfnl.SourceOffset(addr), nfnl.Equal, loopback),
			matchLink(nfnl.MetaOIFName, nfnl.NotEqual, "lo"))
		rules = append(rules, allOf(fromLoopback, asNode))
		// Drop packets to 127.0.0.0/8 that arrive from outside. route_localnet would let them in (CVE-2020-8558).
		guard = append(guard, allOf(matchPrefix(nfnl.DestinationOffset(addr), nfnl.Equal, loopback),
			matchLink(nfnl.MetaIIFName, nfnl.NotEqual, "lo"), drop()))
	}

	tbl.setChain("guard", "filter", nfnl.Prerouting, rawPriority, guard...)
	tbl.setChain("postrouting", "nat", nfnl.Postrouting, egressPriority, rules...)
}

// deleteStaleFlows deletes the UDP and SCTP conntrack entries for ports whose mapping has changed. Otherwise their
// packets would keep following the old mapping.
func (m *hostPortTables) deleteStaleFlows(ports []PortMapping) (err error) {
	for _, protocol := range []uint8{unix.IPPROTO_UDP, unix.IPPROTO_SCTP} {
		isChanged := func(port uint16) bool {
			return slices.ContainsFunc(ports,
				func(p PortMapping) bool { return p.Protocol == protocol && p.HostPort == port })
		}
		if !slices.ContainsFunc(ports, func(p PortMapping) bool { return p.Protocol == protocol }) {
			continue
		}

		for _, addr := range m.nodeAddrs {
			var old []nfnl.Flow
			err = errors.Join(err, m.nft.Flows(nfnl.FamilyOf(addr), protocol, func(flow nfnl.Flow) {
				if to := flow.Dst; isChanged(to.Port()) && (to.Addr() == addr || to.Addr().IsLoopback()) {
					old = append(old, flow)
				}
			}))
			for _, flow := range old {
				err = errors.Join(err, m.nft.DeleteFlow(flow))
			}
		}
	}

	if err != nil {
		return fmt.Errorf("forget flows to mapped ports in %s: %w", m.ns, err)
	}
	return nil
}
