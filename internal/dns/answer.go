package dns

import (
	"bytes"
	"encoding/binary"
	"net/netip"
)

// Answer says what View.AppendAnswer has appended to the question, and what an upstream must still answer.
type Answer struct {
	NeedsUpstream   bool   // not ours: nothing was appended, the question is for an upstream
	TargetInCluster bool   // Chase is in another domain of the cluster, so its server block decides who resolves it
	CNAMETarget     string // the answer ends in a CNAME to this wire name, which an upstream must resolve; "" for none
	Rcode           uint8
	Truncated       bool

	Answers, Authority, Extra uint16 // records in each section
}

const maxChain = 10 // CNAMEs followed inside the zone, as with CoreDNS

// AppendAnswer appends the answer to the question n of the given type to msg, which ends with the question at offset
// 12. The message stays within limit bytes. turn picks which address comes first. It allocates only for the names of
// endpoints.
func (v View) AppendAnswer(msg []byte, n *Name, qtype uint16, limit int, turn uint32) ([]byte, Answer) {
	front, further, own := v.tree.zone.own(n)
	apex := headerLen + int(n.starts[front])
	if further != "" {
		var moved Name
		if !moved.move(n, front, v.tree.zone.domain) {
			return v.appendMissing(msg, apex)
		}
		n = &moved
	}

	reverse := v.reverse(n)
	if reverse != nil && qtype == TypePTR {
		return reverse.appendPTR(msg, v.tree.zone, v.tree.zone.domain, limit)
	}
	if !own {
		return msg, Answer{NeedsUpstream: true}
	}

	e := v.find(n)
	alias := false
	if e == nil && reverse == nil {
		if pod, ok := v.pod(n, front); ok {
			return v.appendPod(msg, pod, qtype, apex)
		}
		e = v.alias(n, front)
		if e == nil && !v.implied(n, front) {
			if v.podUnknown(n, front) {
				return msg, Answer{Rcode: RcodeServFail}
			}
			return v.appendMissing(msg, apex)
		}
		alias = e != nil
	}

	switch {
	case qtype == TypeANY:
		return AppendANY(msg), Answer{Answers: 1}
	case qtype == TypeSOA && front == 0:
		return v.appendSOA(msg, apex), Answer{Answers: 1}
	case e != nil && (qtype == TypeA || qtype == TypeAAAA) && e.target() != "":
		return v.appendChain(msg, e, qtype, limit, turn, apex, further)
	}

	if e == nil {
		return v.appendEmpty(msg, apex)
	}

	s := e.set(qtype)
	if s == nil {
		return v.appendEmpty(msg, apex)
	}
	if further != "" && (qtype == TypeSRV || qtype == TypeNS) {
		return v.appendMoved(msg, e, qtype, further, limit)
	}

	out, a := appendSet(msg, s, limit, turn)
	if alias {
		relocate(out[len(msg):], uint16(len(e.name)-n.n))
	}
	return out, a
}

// find returns the entry of a name; nil if it has none. Those of the names that are made from the addresses of
// endpoints are not kept, because there are so many.
func (v View) find(n *Name) *entry {
	e := v.tree.names.find(n.Wire())
	if e != nil || n.labels != v.tree.zone.labels+4 {
		return e
	}

	addr, ok := undash(n.label(0))
	if !ok {
		return nil
	}

	a := v.tree.address(addr)
	if a == nil {
		return nil
	}

	host := a.dashedName(string(n.from(1)))
	if len(host.items) == 0 || host.name != string(n.Wire()) { // an IPv6 address has other spellings
		return nil
	}
	return render(host, v.tree.zone.ttl)
}

// reverse returns the address that a name in in-addr.arpa or ip6.arpa stands for; nil if it is not known.
func (v View) reverse(n *Name) *address {
	if addr, ok := n.address(); ok {
		return v.tree.address(addr)
	}
	return nil
}

// relocate corrects the additional records of a set for a question whose name is shorter by some bytes, because their
// owners point to targets after the question.
func relocate(records []byte, shorter uint16) {
	for at := 0; at < len(records); at = NextRecordOffset(records, at) {
		if p := binary.BigEndian.Uint16(records[at:]); p != questionPtr {
			binary.BigEndian.PutUint16(records[at:], p-shorter)
		}
	}
}

// AppendANY appends the one small record with which questions of type ANY are answered (RFC 8482, 4.2).
func AppendANY(msg []byte) []byte {
	return append(appendHeader(msg, questionPtr, TypeHINFO, DefaultTTL, 9), "\x07RFC8482\x00"...)
}

// implied reports whether a name exists without an entry. These are the apexes, and the upper part of a reverse zone.
func (v View) implied(n *Name, front int) bool {
	if front == 0 {
		return true
	}
	suffix := string(n.from(n.labels - 2))
	return (suffix == inAddrArpa && n.labels < 4+2 && numeric(n)) || (suffix == ip6Arpa && n.labels < 32+2 && numeric(n))
}

// numeric reports whether every label of a reverse name could be one of an address.
func numeric(n *Name) bool {
	for i := range n.labels - 2 {
		l := n.label(i)
		if _, ok := octet(l); ok {
			continue
		}
		if _, ok := nibble(l[0]); !ok || len(l) != 1 {
			return false
		}
	}
	return true
}

// alias finds _port._protocol names written without their underscores, as CoreDNS does.
func (v View) alias(n *Name, front int) *entry {
	if front != 5 || n.labels-front != v.tree.zone.labels || string(n.label(4)) != "svc" {
		return nil
	}

	var b [maxName + 2]byte
	at := 0
	for i := range 2 {
		l := n.label(i)
		size := len(l)
		if l[0] != '_' {
			size++
		}
		b[at] = byte(size)
		b[at+1] = '_'
		at += 1 + size
		copy(b[at-len(l):at], l)
	}

	rest := n.from(2)
	if at+len(rest) > maxName {
		return nil
	}
	return v.tree.names.find(b[:at+copy(b[at:], rest)])
}

// pod reads a-b-c-d.NAMESPACE.pod: any address is answered in a namespace that exists, which is the deprecated but
// required part of the specification in CoreDNS's default mode ("pods insecure").
func (v View) pod(n *Name, front int) (netip.Addr, bool) {
	if front != 3 || n.labels-front != v.tree.zone.labels || string(n.label(2)) != "pod" ||
		v.tree.names.find(n.from(1)) == nil {
		return netip.Addr{}, false
	}
	a, ok := undash(n.label(0))
	return a, ok && v.tree.zone.options.podName(n.label(1), a)
}

// podUnknown reports whether a name that was not found may be that of a pod, because the pods were not read yet.
func (v View) podUnknown(n *Name, front int) bool {
	if v.tree.zone.options.podsRead() || front != 3 || string(n.label(2)) != "pod" || v.tree.names.find(n.from(1)) == nil {
		return false
	}
	_, ok := undash(n.label(0))
	return ok
}

// undash reads "10-244-1-5" or "2001-db8--1".
func undash(l []byte) (netip.Addr, bool) {
	var b [4]byte
	i := 0
	rest := l
	ok := true
	for ; i < 4 && ok; i++ {
		part, next, more := bytes.Cut(rest, []byte("-"))
		if b[i], ok = octet(part); ok && more != (i < 3) {
			ok = false
		}
		rest = next
	}

	if ok {
		return netip.AddrFrom4(b), true
	}

	for _, c := range l {
		if _, hex := nibble(c); !hex && c != '-' {
			return netip.Addr{}, false
		}
	}

	a, err := netip.ParseAddr(string(bytes.ReplaceAll(l, []byte("-"), []byte(":"))))
	return a, err == nil
}

func (v View) appendPod(msg []byte, a netip.Addr, qtype uint16, apex int) ([]byte, Answer) {
	if (a.Is4() && qtype == TypeA) || (a.Is6() && qtype == TypeAAAA) {
		return appendAddr(msg, questionPtr, v.tree.zone.ttl, a), Answer{Answers: 1}
	}
	return v.appendEmpty(msg, apex)
}

// appendChain answers an ExternalName: the CNAME and what it leads to. A target in the query's domain without an
// answer makes the whole one empty (coredns#6088).
func (v View) appendChain(msg []byte, e *entry, qtype uint16, limit int, turn uint32, apex int,
	further string) ([]byte, Answer) {
	question := len(msg)
	owner := uint16(questionPtr)
	var a Answer
	var n Name
	for range maxChain {
		msg = append(appendHeader(msg, owner, TypeCNAME, v.tree.zone.ttl, len(e.target())), e.target()...)
		a.Answers++
		target := len(msg) - len(e.target())
		if len(msg) > limit || target >= 1<<14 {
			return msg[:question], Answer{Truncated: true}
		}

		owner = 0xC000 | uint16(target)
		n.Parse(msg[target:])
		front, domain, own := v.tree.zone.own(&n)
		if !own || domain != further {
			a.CNAMETarget = e.target()
			a.TargetInCluster = own
			return msg, a
		}

		if further != "" && !n.move(&n, front, v.tree.zone.domain) {
			break
		}
		if pod, ok := v.pod(&n, front); ok && pod.Is4() == (qtype == TypeA) {
			a.Answers++
			return appendAddr(msg, owner, v.tree.zone.ttl, pod), a
		}

		e = v.find(&n)
		if e == nil {
			break
		}
		if e.target() != "" {
			continue
		}

		if s := e.set(qtype); s != nil {
			start := len(msg)
			out, end := appendSet(msg, s, limit, turn)
			for ; start < len(out); start += len(s.body) / int(s.answers) {
				binary.BigEndian.PutUint16(out[start:], owner)
			}
			end.Answers += a.Answers
			return out, end
		}
		break
	}
	return v.appendEmpty(msg[:question], apex)
}

// appendMissing answers that the name does not exist, or, before everything was read, that the server cannot say.
func (v View) appendMissing(msg []byte, apex int) ([]byte, Answer) {
	if !v.tree.complete {
		return msg, Answer{Rcode: RcodeServFail}
	}
	return v.appendSOA(msg, apex), Answer{Rcode: RcodeNXDomain, Authority: 1}
}

// appendEmpty answers that the name exists and has no record of the type.
func (v View) appendEmpty(msg []byte, apex int) ([]byte, Answer) {
	return v.appendSOA(msg, apex), Answer{Authority: 1}
}

// appendSOA appends the SOA record of the zone whose name stands at offset apex. The serial is the revision.
func (v View) appendSOA(msg []byte, apex int) []byte {
	owner := 0xC000 | uint16(apex)
	ttl := min(v.tree.zone.ttl, maxSOATTL)
	msg = appendHeader(msg, owner, TypeSOA, ttl, 9+13+20)
	msg = binary.BigEndian.AppendUint16(append(msg, "\x02ns\x03dns"...), owner)
	msg = binary.BigEndian.AppendUint16(append(msg, "\x0ahostmaster"...), owner)
	for _, n := range [...]uint32{uint32(v.tree.revision), 7200, 1800, 86400, ttl} {
		msg = binary.BigEndian.AppendUint32(msg, n)
	}
	return msg
}

// appendSet appends as many records of a set as fit. Addresses are rotated, so that clients which take the first one
// spread; those that are near rotate among themselves and stay in front.
func appendSet(msg []byte, s *rrset, limit int, turn uint32) ([]byte, Answer) {
	room := max(0, limit-len(msg))
	if s.qtype != TypeA && s.qtype != TypeAAAA {
		out := append(msg, s.body[:min(room, len(s.body))]...)
		answers := int(s.answers)
		extra := int(s.extra)
		if len(s.body) > room {
			body, n := TruncateRecords(out[len(msg):], answers+extra, room)
			out = out[:len(msg)+len(body)]
			answers = min(answers, n)
			extra = n - answers
		}
		a := Answer{Answers: uint16(answers), Extra: uint16(extra)}
		a.Truncated = a.Answers < s.answers || !s.whole
		return out, a
	}

	size := len(s.body) / int(s.answers)
	fit := min(int(s.answers), room/size)
	left := fit * size
	near := int(s.near)
	for _, part := range [2]string{s.body[:near*size], s.body[near*size:]} {
		if len(part) == 0 {
			continue
		}
		cut := int(turn) % (len(part) / size) * size
		for _, p := range [2]string{part[cut:], part[:cut]} {
			p = p[:min(left, len(p))]
			msg = append(msg, p...)
			left -= len(p)
		}
	}
	return msg, Answer{Answers: uint16(fit), Truncated: fit < int(s.answers) || !s.whole}
}

// TruncateRecords returns the longest run of whole records at the start of body within room bytes, and how many records
// of the n it holds.
func TruncateRecords(body []byte, n, room int) (fit []byte, records int) {
	at := 0
	for records < n {
		next := NextRecordOffset(body, at)
		if next < 0 || next > room {
			break
		}
		at = next
		records++
	}
	return body[:at], records
}

// NextRecordOffset is the offset behind the record at offset at, -1 when it is not whole.
func NextRecordOffset(b []byte, at int) int {
	for at < len(b) && b[at] != 0 && b[at] < 0xC0 {
		at += 1 + int(b[at])
	}

	if at >= len(b) {
		return -1
	}
	if b[at] >= 0xC0 {
		at++
	}

	at++
	if at+10 > len(b) {
		return -1
	}

	at += 10 + int(binary.BigEndian.Uint16(b[at+8:]))
	if at > len(b) {
		return -1
	}
	return at
}

// TTLOffset is the offset of the TTL of the record at offset at, which NextRecordOffset found whole.
func TTLOffset(b []byte, at int) int {
	for b[at] != 0 && b[at] < 0xC0 {
		at += 1 + int(b[at])
	}
	if b[at] >= 0xC0 {
		at++
	}
	return at + 1 + 4
}
