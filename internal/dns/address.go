package dns

import (
	"net/netip"
	"slices"
)

// address is a ClusterIP or the address of an endpoint, with the names that lead to it. It is immutable. There are very
// many addresses and few queries about them, so their answers are not prepared.
type address struct {
	bytes string // 4 or 16
	// names is sorted, and never empty. A dashed target lacks its first label, so that endpoints share the rest.
	names []ptrName
}

func (a ptrName) compare(b ptrName) int { return pointer{ptrName: a}.compare(pointer{ptrName: b}) }

// below returns the name for address.names, given the wire name of its Service.
func (a ptrName) below(service string) ptrName {
	if a.dashed {
		a.target = service
	}
	return a
}

func (a *address) key() string { return a.bytes }

func (a *address) addr() netip.Addr {
	addr, _ := netip.AddrFromSlice([]byte(a.bytes))
	return addr
}

// address finds an address; nil if no name leads to it.
func (t *tree) address(a netip.Addr) *address { return t.addresses.find(a.AsSlice()) }

// point adds or removes one name of an address that several Services may name.
func (e edit) point(addr netip.Addr, name ptrName, add bool) {
	a := &address{bytes: string(addr.AsSlice())}
	if old := e.address(addr); old != nil {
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
		e.addresses.delete(a.bytes)
	} else {
		e.addresses.put(a)
	}
}

// repeats reports whether the i-th name differs from the one before it only in its port.
func (a *address) repeats(i int) bool {
	return i > 0 && a.names[i].target == a.names[i-1].target && a.names[i].dashed == a.names[i-1].dashed
}

// hasHostname reports whether a name is among those that are not dashed. A pod may be called like its address.
func (a *address) hasHostname(target []byte) bool {
	for _, n := range a.names {
		if n.dashed || n.target == string(target) { // the dashed ones come last
			return !n.dashed
		}
	}
	return false
}

// appendPTR appends as many PTR records as fit. A ClusterIP has one, and an endpoint has one for each Service. Their
// targets end with domain in place of the zone's own.
func (a *address) appendPTR(msg []byte, z *zone, domain string, limit int) (_ []byte, answer Answer) {
	question := len(msg)
	for i, n := range a.names {
		if (i > 0 && a.names[0].cluster) || a.repeats(i) {
			continue
		}

		target := make([]byte, 0, maxName)
		if n.dashed {
			target = appendDashes(append(target, 0), a.addr())
			target[0] = byte(len(target) - 1)
		}

		target = append(target, n.target...)
		if n.dashed && a.hasHostname(target) {
			continue
		}

		target = append(target[:len(target)-len(z.domain)], domain...)
		if len(target) > maxName {
			return msg[:question], Answer{Rcode: RcodeServFail}
		}
		if len(msg)+recordHeader+len(target) > limit {
			answer.Truncated = true
			break
		}

		msg = append(appendHeader(msg, questionPtr, TypePTR, z.ttl, len(target)), target...)
		answer.Answers++
	}
	return msg, answer
}

// dashedName returns the contents of the name that is made from the address, below the Service with a wire name. It has
// no items if there is no such name.
func (a *address) dashedName(service string) named {
	addr := a.addr()
	n := named{name: join(service, dashes(addr))}
	for _, p := range a.names {
		if p.dashed && p.target == service {
			n.items = append(n.items, slices.Repeat([]item{{target: n.name, addr: addr, port: p.port}}, int(p.times))...)
		}
	}
	return n
}

// dashes is "10-244-1-5" or "2001-db8--1"; a final dash gets a zero, as with CoreDNS.
func dashes(a netip.Addr) string { return string(appendDashes(make([]byte, 0, 48), a)) }

func appendDashes(b []byte, a netip.Addr) []byte {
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
