package dns

import (
	"net/netip"
	"slices"
)

// addrEntry is a ClusterIP or an endpoint address, together with the names that resolve to it. It is immutable. A
// cluster has very many addresses and gets few queries about them, so their answers are rendered on demand.
type addrEntry struct {
	rawAddr string    // 4 bytes for IPv4, 16 for IPv6
	names   []ptrName // sorted and never empty; see ptrName.storedForm for their format
}

func (a ptrName) compare(b ptrName) int {
	return ptrRecord{ptrName: a}.compare(ptrRecord{ptrName: b})
}

// storedForm shortens a name for storage in an addrEntry. A dashed name such as 10-244-1-5.SERVICE loses its first
// label, which can be rebuilt from the address. All endpoints of a Service then share one string.
func (a ptrName) storedForm(service string) ptrName {
	if a.isDashed {
		a.target = service
	}
	return a
}

func (a *addrEntry) key() string { return a.rawAddr }

func (a *addrEntry) addr() netip.Addr {
	addr, _ := netip.AddrFromSlice([]byte(a.rawAddr))
	return addr
}

// findAddr returns the entry of an address, or nil if no name resolves to it.
func (t *tree) findAddr(a netip.Addr) *addrEntry { return t.addresses.find(a.AsSlice()) }

// addPTRName records that a name resolves to addr. Several Services may have names for the same address.
func (e treeEdit) addPTRName(addr netip.Addr, name ptrName) {
	entry, i := e.copyAddrWithoutName(addr, name)
	entry.names = slices.Insert(entry.names, i, name)
	e.addresses.put(entry)
}

// removePTRName removes one name of addr. Removing the last name removes the address too.
func (e treeEdit) removePTRName(addr netip.Addr, name ptrName) {
	entry, _ := e.copyAddrWithoutName(addr, name)
	if len(entry.names) == 0 {
		e.addresses.delete(entry.rawAddr)
		return
	}
	e.addresses.put(entry)
}

// copyAddrWithoutName copies the entry of addr and removes name from the copy. It also returns the index at which name
// belongs in the entry's sorted list.
func (e treeEdit) copyAddrWithoutName(addr netip.Addr, name ptrName) (*addrEntry, int) {
	entry := &addrEntry{rawAddr: string(addr.AsSlice())}
	if old := e.findAddr(addr); old != nil {
		entry.names = slices.Clone(old.names)
	}

	i, found := slices.BinarySearchFunc(entry.names, name, ptrName.compare)
	if found {
		entry.names = slices.Delete(entry.names, i, i+1)
	}
	return entry, i
}

// repeatsPreviousName reports whether a.names[i] is the same name as a.names[i-1], listed again for another port.
func (a *addrEntry) repeatsPreviousName(i int) bool {
	return i > 0 && a.names[i].target == a.names[i-1].target && a.names[i].isDashed == a.names[i-1].isDashed
}

// hasNonDashedName reports whether the address has target as a regular name, such as one made from a pod's hostname. A
// hostname like "10-244-1-5" equals the generated dashed name, so callers use this check to avoid a duplicate record.
func (a *addrEntry) hasNonDashedName(target []byte) bool {
	for _, name := range a.names {
		if name.isDashed {
			return false // dashed names are sorted last
		}
		if name.target == string(target) {
			return true
		}
	}
	return false
}

// appendPTR appends as many PTR records for the address as fit into limit bytes. A ClusterIP has one record, and an
// endpoint has one for each of its Services. In the targets, the cluster domain is replaced by domain.
func (a *addrEntry) appendPTR(msg []byte, z *zone, domain string, limit int) (_ []byte, answer Answer) {
	questionEnd := len(msg)
	for i, name := range a.names {
		// A ClusterIP gets only one PTR record: its Service's name, which sorts first. An endpoint's name is stored once per
		// port, so skip the repeats.
		hiddenByClusterIP := i > 0 && a.names[0].isClusterIP
		if hiddenByClusterIP || a.repeatsPreviousName(i) {
			continue
		}

		// A dashed name (10-244-1-5.SERVICE) is stored without its first label, so rebuild that label from the address.
		target := make([]byte, 0, maxNameLen)
		if name.isDashed {
			target = append(target, 0) // placeholder for the length of the label
			target = appendDashedLabel(target, a.addr())
			target[0] = byte(len(target) - 1)
		}
		target = append(target, name.target...)
		if name.isDashed && a.hasNonDashedName(target) {
			continue // the pod's hostname is identical to the dashed name, and already has a PTR record
		}

		// Swap the cluster domain for the requested domain, which may make the name too long.
		target = append(target[:len(target)-len(z.domain)], domain...)
		if len(target) > maxNameLen {
			return msg[:questionEnd], Answer{Rcode: RcodeServFail}
		}
		if len(msg)+recordHeaderLen+len(target) > limit {
			answer.Truncated = true
			break
		}

		msg = appendRecordHeader(msg, questionNamePointer, TypePTR, z.ttl, len(target))
		msg = append(msg, target...)
		answer.Answers++
	}
	return msg, answer
}

// dashedNameRecords returns the records for a name such as 10-244-1-5.SERVICE, where service is SERVICE in wire format.
// The result has no address records if the Service has no endpoint with that name.
func (a *addrEntry) dashedNameRecords(service string) nameRecords {
	addr := a.addr()
	host := nameRecords{name: prependLabels(service, dashedLabel(addr))}
	for _, name := range a.names {
		if !name.isDashed || name.target != service {
			continue
		}
		for range name.occurrences {
			host.addrRecords = append(host.addrRecords, addrRecord{srvTarget: host.name, addr: addr, port: name.port})
		}
	}
	return host
}

// dashedLabel formats an address as a DNS label, such as "10-244-1-5" or "2001-db8--1". As in CoreDNS, a zero is
// appended if the label would end in a dash.
func dashedLabel(addr netip.Addr) string {
	buf := make([]byte, 0, 48)
	return string(appendDashedLabel(buf, addr))
}

func appendDashedLabel(b []byte, a netip.Addr) []byte {
	start := len(b)
	b = a.AppendTo(b)
	for i := start; i < len(b); i++ {
		if b[i] == '.' || b[i] == ':' {
			b[i] = '-'
		}
	}
	if b[len(b)-1] == '-' {
		b = append(b, '0')
	}
	return b
}
