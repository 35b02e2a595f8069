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

const maxCNAMEChain = 10 // CNAMEs followed inside the zone, as with CoreDNS

// AppendAnswer appends the answer to the question n of the given type to msg, which ends with the question at offset
// 12. The message stays within limit bytes. turn picks which address comes first. It allocates only for the names of
// endpoints.
func (v View) AppendAnswer(msg []byte, name *Name, qtype uint16, limit int, rotation uint32) ([]byte, Answer) {
	depth, extraDomain, inZone := v.tree.zone.matchZone(name)
	apex := headerLen + int(name.starts[depth])
	if extraDomain != "" {
		var moved Name
		if !moved.setWithDomain(name, depth, v.tree.zone.domain) {
			return v.appendNXDomain(msg, apex)
		}
		name = &moved
	}

	reverseEntry := v.findReverse(name)
	if reverseEntry != nil && qtype == TypePTR {
		return reverseEntry.appendPTR(msg, v.tree.zone, v.tree.zone.domain, limit)
	}
	if !inZone {
		return msg, Answer{NeedsUpstream: true}
	}

	entry := v.findName(name)
	addedUnderscores := false
	if entry == nil && reverseEntry == nil {
		if pod, ok := v.lookupPodAddr(name, depth); ok {
			return v.appendPod(msg, pod, qtype, apex)
		}
		entry = v.findSRVWithoutUnderscores(name, depth)
		if entry == nil && !v.existsImplicitly(name, depth) {
			if v.mayBeUnsyncedPod(name, depth) {
				return msg, Answer{Rcode: RcodeServFail}
			}
			return v.appendNXDomain(msg, apex)
		}
		addedUnderscores = entry != nil
	}

	switch {
	case qtype == TypeANY:
		return AppendANY(msg), Answer{Answers: 1}
	case qtype == TypeSOA && depth == 0:
		return v.appendSOA(msg, apex), Answer{Answers: 1}
	case entry != nil && (qtype == TypeA || qtype == TypeAAAA) && entry.cnameTarget() != "":
		return v.appendCNAMEChain(msg, entry, qtype, limit, rotation, apex, extraDomain)
	}

	if entry == nil {
		return v.appendNoData(msg, apex)
	}

	set := entry.findRRSet(qtype)
	if set == nil {
		return v.appendNoData(msg, apex)
	}
	if extraDomain != "" && (qtype == TypeSRV || qtype == TypeNS) {
		return v.appendInExtraDomain(msg, entry, qtype, extraDomain, limit)
	}

	out, answer := appendRRSet(msg, set, limit, rotation)
	if addedUnderscores {
		shiftOwnerPointers(out[len(msg):], uint16(len(entry.name)-name.length))
	}
	return out, answer
}

// findName returns the entry of a name; nil if it has none. Those of the names that are made from the addresses of
// endpoints are not kept, because there are so many.
func (v View) findName(name *Name) *nameEntry {
	entry := v.tree.names.find(name.Wire())
	if entry != nil || name.labels != v.tree.zone.labels+4 {
		return entry
	}

	addr, ok := parseDashedLabel(name.label(0))
	if !ok {
		return nil
	}

	a := v.tree.findAddr(addr)
	if a == nil {
		return nil
	}

	host := a.dashedNameRecords(string(name.suffixFrom(1)))
	if len(host.items) == 0 || host.name != string(name.Wire()) { // an IPv6 address has other spellings
		return nil
	}
	return renderName(host, v.tree.zone.ttl)
}

// findReverse returns the address that a name in in-addr.arpa or ip6.arpa stands for; nil if it is not known.
func (v View) findReverse(n *Name) *addrEntry {
	if addr, ok := n.parseReverseAddr(); ok {
		return v.tree.findAddr(addr)
	}
	return nil
}

// shiftOwnerPointers corrects the additional records of a set for a question whose name is shorter by some bytes, because their
// owners point to targets after the question.
func shiftOwnerPointers(records []byte, delta uint16) {
	for offset := 0; offset < len(records); offset = NextRecordOffset(records, offset) {
		if owner := binary.BigEndian.Uint16(records[offset:]); owner != questionPtr {
			binary.BigEndian.PutUint16(records[offset:], owner-delta)
		}
	}
}

// AppendANY appends the one small record with which questions of type ANY are answered (RFC 8482, 4.2).
func AppendANY(msg []byte) []byte {
	return append(appendHeader(msg, questionPtr, TypeHINFO, DefaultTTL, 9), "\x07RFC8482\x00"...)
}

// existsImplicitly reports whether a name exists without an entry. These are the apexes, and the upper part of a reverse zone.
func (v View) existsImplicitly(n *Name, depth int) bool {
	if depth == 0 {
		return true
	}
	suffix := string(n.suffixFrom(n.labels - 2))
	return (suffix == inAddrArpa && n.labels < 4+2 && hasOnlyAddrLabels(n)) || (suffix == ip6Arpa && n.labels < 32+2 && hasOnlyAddrLabels(n))
}

// hasOnlyAddrLabels reports whether every label of a reverse name could be one of an address.
func hasOnlyAddrLabels(n *Name) bool {
	for i := range n.labels - 2 {
		label := n.label(i)
		if _, ok := parseOctet(label); ok {
			continue
		}
		if _, ok := parseNibble(label[0]); !ok || len(label) != 1 {
			return false
		}
	}
	return true
}

// findSRVWithoutUnderscores finds _port._protocol names written without their underscores, as CoreDNS does.
func (v View) findSRVWithoutUnderscores(n *Name, depth int) *nameEntry {
	if depth != 5 || n.labels-depth != v.tree.zone.labels || string(n.label(4)) != "svc" {
		return nil
	}

	var buf [maxNameLen + 2]byte
	end := 0
	for i := range 2 {
		label := n.label(i)
		size := len(label)
		if label[0] != '_' {
			size++
		}
		buf[end] = byte(size)
		buf[end+1] = '_'
		end += 1 + size
		copy(buf[end-len(label):end], label)
	}

	service := n.suffixFrom(2)
	if end+len(service) > maxNameLen {
		return nil
	}
	return v.tree.names.find(buf[:end+copy(buf[end:], service)])
}

// lookupPodAddr reads a-b-c-d.NAMESPACE.pod: any address is answered in a namespace that exists, which is the deprecated but
// required part of the specification in CoreDNS's default mode ("pods insecure").
func (v View) lookupPodAddr(n *Name, depth int) (netip.Addr, bool) {
	if depth != 3 || n.labels-depth != v.tree.zone.labels || string(n.label(2)) != "pod" ||
		v.tree.names.find(n.suffixFrom(1)) == nil {
		return netip.Addr{}, false
	}
	a, ok := parseDashedLabel(n.label(0))
	return a, ok && v.tree.zone.options.allowsPodName(n.label(1), a)
}

// mayBeUnsyncedPod reports whether a name that was not found may be that of a pod, because the pods were not read yet.
func (v View) mayBeUnsyncedPod(n *Name, depth int) bool {
	if v.tree.zone.options.podsAreSynced() || depth != 3 || string(n.label(2)) != "pod" || v.tree.names.find(n.suffixFrom(1)) == nil {
		return false
	}
	_, ok := parseDashedLabel(n.label(0))
	return ok
}

// parseDashedLabel reads "10-244-1-5" or "2001-db8--1".
func parseDashedLabel(l []byte) (netip.Addr, bool) {
	var b [4]byte
	i := 0
	rest := l
	ok := true
	for ; i < 4 && ok; i++ {
		part, next, more := bytes.Cut(rest, []byte("-"))
		if b[i], ok = parseOctet(part); ok && more != (i < 3) {
			ok = false
		}
		rest = next
	}

	if ok {
		return netip.AddrFrom4(b), true
	}

	for _, c := range l {
		if _, hex := parseNibble(c); !hex && c != '-' {
			return netip.Addr{}, false
		}
	}

	a, err := netip.ParseAddr(string(bytes.ReplaceAll(l, []byte("-"), []byte(":"))))
	return a, err == nil
}

func (v View) appendPod(msg []byte, addr netip.Addr, qtype uint16, apex int) ([]byte, Answer) {
	if (addr.Is4() && qtype == TypeA) || (addr.Is6() && qtype == TypeAAAA) {
		return appendAddr(msg, questionPtr, v.tree.zone.ttl, addr), Answer{Answers: 1}
	}
	return v.appendNoData(msg, apex)
}

// appendCNAMEChain answers an ExternalName: the CNAME and what it leads to. A target in the query's domain without an
// answer makes the whole one empty (coredns#6088).
func (v View) appendCNAMEChain(msg []byte, entry *nameEntry, qtype uint16, limit int, rotation uint32, apex int,
	extraDomain string) ([]byte, Answer) {
	questionEnd := len(msg)
	owner := uint16(questionPtr)
	var answer Answer
	var name Name
	for range maxCNAMEChain {
		msg = append(appendHeader(msg, owner, TypeCNAME, v.tree.zone.ttl, len(entry.cnameTarget())), entry.cnameTarget()...)
		answer.Answers++
		target := len(msg) - len(entry.cnameTarget())
		if len(msg) > limit || target >= 1<<14 {
			return msg[:questionEnd], Answer{Truncated: true}
		}

		owner = 0xC000 | uint16(target)
		name.Parse(msg[target:])
		front, domain, own := v.tree.zone.matchZone(&name)
		if !own || domain != extraDomain {
			answer.CNAMETarget = entry.cnameTarget()
			answer.TargetInCluster = own
			return msg, answer
		}

		if extraDomain != "" && !name.setWithDomain(&name, front, v.tree.zone.domain) {
			break
		}
		if pod, ok := v.lookupPodAddr(&name, front); ok && pod.Is4() == (qtype == TypeA) {
			answer.Answers++
			return appendAddr(msg, owner, v.tree.zone.ttl, pod), answer
		}

		entry = v.findName(&name)
		if entry == nil {
			break
		}
		if entry.cnameTarget() != "" {
			continue
		}

		if s := entry.findRRSet(qtype); s != nil {
			start := len(msg)
			out, end := appendRRSet(msg, s, limit, rotation)
			for ; start < len(out); start += len(s.body) / int(s.answers) {
				binary.BigEndian.PutUint16(out[start:], owner)
			}
			end.Answers += answer.Answers
			return out, end
		}
		break
	}
	return v.appendNoData(msg[:questionEnd], apex)
}

// appendNXDomain answers that the name does not exist, or, before everything was read, that the server cannot say.
func (v View) appendNXDomain(msg []byte, apex int) ([]byte, Answer) {
	if !v.tree.complete {
		return msg, Answer{Rcode: RcodeServFail}
	}
	return v.appendSOA(msg, apex), Answer{Rcode: RcodeNXDomain, Authority: 1}
}

// appendNoData answers that the name exists and has no record of the type.
func (v View) appendNoData(msg []byte, apex int) ([]byte, Answer) {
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

// appendRRSet appends as many records of a set as fit. Addresses are rotated, so that clients which take the first one
// spread; those that are near rotate among themselves and stay in front.
func appendRRSet(msg []byte, s *rrset, limit int, turn uint32) ([]byte, Answer) {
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
		a.Truncated = a.Answers < s.answers || !s.complete
		return out, a
	}

	size := len(s.body) / int(s.answers)
	fit := min(int(s.answers), room/size)
	left := fit * size
	near := int(s.nearest)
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
	return msg, Answer{Answers: uint16(fit), Truncated: fit < int(s.answers) || !s.complete}
}

// TruncateRecords returns the longest run of whole records at the start of body within room bytes, and how many records
// of the n it holds.
func TruncateRecords(body []byte, n, room int) (fit []byte, records int) {
	end := 0
	for records < n {
		next := NextRecordOffset(body, end)
		if next < 0 || next > room {
			break
		}
		end = next
		records++
	}
	return body[:end], records
}

// NextRecordOffset is the offset behind the record at offset at, -1 when it is not whole.
func NextRecordOffset(b []byte, offset int) int {
	for offset < len(b) && b[offset] != 0 && b[offset] < 0xC0 {
		offset += 1 + int(b[offset])
	}

	if offset >= len(b) {
		return -1
	}
	if b[offset] >= 0xC0 {
		offset++
	}

	offset++
	if offset+10 > len(b) {
		return -1
	}

	offset += 10 + int(binary.BigEndian.Uint16(b[offset+8:]))
	if offset > len(b) {
		return -1
	}
	return offset
}

// TTLOffset is the offset of the TTL of the record at offset at, which NextRecordOffset found whole.
func TTLOffset(b []byte, offset int) int {
	for b[offset] != 0 && b[offset] < 0xC0 {
		offset += 1 + int(b[offset])
	}
	if b[offset] >= 0xC0 {
		offset++
	}
	return offset + 1 + 4
}
