package dns

import (
	"net/netip"
	"slices"
)

// addrEntry is a ClusterIP or the address of an endpoint, with the names that lead to it. It is immutable. There are very
// many addresses and few queries about them, so their answers are not prepared.
type addrEntry struct {
	rawAddr string // 4 or 16
	// names is sorted, and never empty. A dashed target lacks its first label, so that endpoints share the rest.
	names []ptrName
}

func (a ptrName) compare(b ptrName) int { return ptrRecord{ptrName: a}.compare(ptrRecord{ptrName: b}) }

// storedForm returns the name for address.names, given the wire name of its Service.
func (a ptrName) storedForm(service string) ptrName {
	if a.dashed {
		a.target = service
	}
	return a
}

func (a *addrEntry) key() string { return a.rawAddr }

func (a *addrEntry) addr() netip.Addr {
	addr, _ := netip.AddrFromSlice([]byte(a.rawAddr))
	return addr
}

// findAddr finds an address; nil if no name leads to it.
func (t *tree) findAddr(a netip.Addr) *addrEntry { return t.addresses.find(a.AsSlice()) }

// updatePTRName adds or removes one name of an address that several Services may name.
func (e treeEdit) updatePTRName(addr netip.Addr, name ptrName, add bool) {
	a := &addrEntry{rawAddr: string(addr.AsSlice())}
	if old := e.findAddr(addr); old != nil {
		a.names = slices.Clone(old.names)
	}

	i, found := slices.BinarySearchFunc(a.names, name, ptrName.compare)
	if found {
		a.names = slices.Delete(a.names, i, i+1)
	}
	if add {
		a.names = slices.Insert(a.names, i, name)
	}

	if len(a.names) == 0 {
		e.addresses.delete(a.rawAddr)
	} else {
		e.addresses.put(a)
	}
}

// repeatsPreviousName reports whether the i-th name differs from the one before it only in its port.
func (a *addrEntry) repeatsPreviousName(i int) bool {
	return i > 0 && a.names[i].target == a.names[i-1].target && a.names[i].dashed == a.names[i-1].dashed
}

// hasHostname reports whether a name is among those that are not dashed. A pod may be called like its address.
func (a *addrEntry) hasHostname(target []byte) bool {
	for _, n := range a.names {
		if n.dashed || n.target == string(target) { // the dashed ones come last
			return !n.dashed
		}
	}
	return false
}

// appendPTR appends as many PTR records as fit. A ClusterIP has one, and an endpoint has one for each Service. Their
// targets end with domain in place of the zone's own.
func (a *addrEntry) appendPTR(msg []byte, z *zone, domain string, limit int) (_ []byte, answer Answer) {
	questionEnd := len(msg)
	for i, name := range a.names {
		if (i > 0 && a.names[0].isClusterIP) || a.repeatsPreviousName(i) {
			continue
		}

		target := make([]byte, 0, maxNameLen)
		if name.dashed {
			target = appendDashedLabel(append(target, 0), a.addr())
			target[0] = byte(len(target) - 1)
		}

		target = append(target, name.target...)
		if name.dashed && a.hasHostname(target) {
			continue
		}

		target = append(target[:len(target)-len(z.domain)], domain...)
		if len(target) > maxNameLen {
			return msg[:questionEnd], Answer{Rcode: RcodeServFail}
		}
		if len(msg)+recordHeaderLen+len(target) > limit {
			answer.Truncated = true
			break
		}

		msg = append(appendHeader(msg, questionPtr, TypePTR, z.ttl, len(target)), target...)
		answer.Answers++
	}
	return msg, answer
}

// dashedNameRecords returns the contents of the name that is made from the address, below the Service with a wire name. It has
// no items if there is no such name.
func (a *addrEntry) dashedNameRecords(service string) nameRecords {
	addr := a.addr()
	host := nameRecords{name: prependLabels(service, dashedLabel(addr))}
	for _, name := range a.names {
		if name.dashed && name.target == service {
			host.items = append(host.items, slices.Repeat([]addrRecord{{target: host.name, addr: addr, port: name.port}}, int(name.count))...)
		}
	}
	return host
}

// dashedLabel is "10-244-1-5" or "2001-db8--1"; a final dash gets a zero, as with CoreDNS.
func dashedLabel(a netip.Addr) string { return string(appendDashedLabel(make([]byte, 0, 48), a)) }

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
