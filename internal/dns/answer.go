package dns

import (
	"bytes"
	"encoding/binary"
	"net/netip"
)

// Answer describes the records that View.AppendAnswer appended, and any work that is left for an upstream.
type Answer struct {
	// NeedsUpstream is true if the name is outside the cluster's zones. Nothing was appended.
	NeedsUpstream bool
	// TargetInCluster is true if CNAMETarget is a cluster name, but in a different cluster domain than the query. The
	// caller must resolve the target through the Corefile's server block for that domain.
	TargetInCluster bool
	// CNAMETarget is the wire name that the caller must still resolve, or "" if the answer does not end in a CNAME.
	CNAMETarget string

	Rcode     uint8
	Truncated bool

	Answers, Authority, Extra uint16 // number of records in each section
}

// maxCNAMEChain is how many CNAMEs are followed inside the zone. CoreDNS has the same limit.
const maxCNAMEChain = 10

// AppendAnswer appends the records for name and qtype to msg, which must hold just the header and the question. The
// message stays within limit bytes. rotation selects which address comes first. Only the names of endpoints cause
// allocations.
func (v View) AppendAnswer(msg []byte, name *Name, qtype uint16, limit int, rotation uint32) ([]byte, Answer) {
	depth, extraDomain, inZone := v.tree.zone.matchZone(name)
	apexOffset := headerLen + int(name.labelOffsets[depth]) // offset of the zone's name within the question
	if extraDomain != "" {
		// Extra domains have no records of their own, so look the name up in the cluster domain.
		var clusterName Name
		if !clusterName.setFromLabelsAndDomain(name, depth, v.tree.zone.domain) {
			return v.appendNXDomain(msg, apexOffset)
		}
		name = &clusterName
	}

	// Answer PTR queries for ClusterIPs and endpoints, even if the cluster is not authoritative for their reverse zone.
	reverseEntry := v.findAddrByReverseName(name)
	if reverseEntry != nil && qtype == TypePTR {
		return reverseEntry.appendPTR(msg, v.tree.zone, v.tree.zone.domain, limit)
	}
	if !inZone {
		return msg, Answer{NeedsUpstream: true}
	}

	entry := v.findName(name)
	addedUnderscores := false
	if entry == nil && reverseEntry == nil {
		if depth == serviceDepth && name.HasLabel(2, "svc") { // the names of all Services are stored
			return v.appendNXDomain(msg, apexOffset)
		}

		// The name is not stored. It may still be a pod name, an SRV name without underscores, or the apex of a zone.
		if pod, ok := v.lookupPodAddr(name, depth); ok {
			return v.appendPodAddr(msg, pod, qtype, apexOffset)
		}

		entry = v.findSRVWithoutUnderscores(name, depth)
		if entry == nil && !v.existsImplicitly(name, depth) {
			if v.mayBeUnsyncedPod(name, depth) {
				return msg, Answer{Rcode: RcodeServFail}
			}
			return v.appendNXDomain(msg, apexOffset)
		}
		addedUnderscores = entry != nil
	}

	switch {
	case qtype == TypeANY:
		return AppendANY(msg), Answer{Answers: 1}
	case qtype == TypeSOA && depth == 0:
		return v.appendSOA(msg, apexOffset), Answer{Answers: 1}
	case entry == nil: // the name exists, but has no stored records
		return v.appendNoData(msg, apexOffset)
	case (qtype == TypeA || qtype == TypeAAAA) && entry.cnameTarget() != "":
		return v.appendCNAMEChain(msg, entry, qtype, limit, rotation, apexOffset, extraDomain)
	}

	set := entry.findRRSet(qtype)
	if set == nil {
		return v.appendNoData(msg, apexOffset)
	}
	if extraDomain != "" && (qtype == TypeSRV || qtype == TypeNS) {
		return v.appendInExtraDomain(msg, entry, qtype, extraDomain, limit)
	}

	out, answer := appendRRSet(msg, set, limit, rotation)
	if addedUnderscores {
		// The records were rendered for _PORT._PROTOCOL.SERVICE, but the client left out underscores. The question is shorter
		// than expected, so the compression pointers must move back.
		shiftOwnerPointers(out[len(msg):], uint16(len(entry.name)-name.length))
	}
	return out, answer
}

// findName returns the entry of a name, or nil if it has none. Dashed endpoint names, such as
// 10-244-1-5.SERVICE.NAMESPACE.svc, are too numerous to store, so their entries are rendered on demand.
func (v View) findName(name *Name) *nameEntry {
	const endpointDepth = 4 // ENDPOINT.SERVICE.NAMESPACE.svc

	entry := v.tree.names.find(name.Wire())
	if entry != nil || name.labelCount != v.tree.zone.labelCount+endpointDepth {
		return entry
	}

	addr, ok := parseDashedLabel(name.label(0))
	if !ok {
		return nil
	}
	endpoint := v.tree.findAddr(addr)
	if endpoint == nil {
		return nil
	}

	// An IPv6 address has several spellings, and only the canonical one exists as a name.
	host := endpoint.dashedNameRecords(string(name.suffixFrom(1)))
	if len(host.addrRecords) == 0 || host.name != string(name.Wire()) {
		return nil
	}
	return renderName(host, v.tree.zone.ttl)
}

// findAddrByReverseName returns the entry of the address that a name in in-addr.arpa or ip6.arpa encodes, or nil if
// there is none.
func (v View) findAddrByReverseName(n *Name) *addrEntry {
	if addr, ok := n.parseReverseAddr(); ok {
		return v.tree.findAddr(addr)
	}
	return nil
}

// shiftOwnerPointers subtracts delta from the compression pointers that name the additional records. It is needed when
// the question is delta bytes shorter than the one that the records were rendered for, because pointers are offsets
// from the start of the message.
func shiftOwnerPointers(records []byte, delta uint16) {
	for offset := 0; offset < len(records); offset = NextRecordOffset(records, offset) {
		if owner := binary.BigEndian.Uint16(records[offset:]); owner != questionNamePointer {
			binary.BigEndian.PutUint16(records[offset:], owner-delta)
		}
	}
}

// AppendANY appends the single HINFO record that serves as the minimal answer to ANY queries (RFC 8482, 4.2).
func AppendANY(msg []byte) []byte {
	const data = "\x07RFC8482\x00"
	msg = appendRecordHeader(msg, questionNamePointer, TypeHINFO, DefaultTTL, len(data))
	return append(msg, data...)
}

// existsImplicitly reports whether a name exists although the table does not store it. That is true for the apex of a
// zone, and for a partial reverse name such as 96.10.in-addr.arpa. depth is the number of labels below the apex.
func (v View) existsImplicitly(n *Name, depth int) bool {
	if depth == 0 {
		return true
	}

	switch string(n.suffixFrom(n.labelCount - arpaLabels)) {
	case inAddrArpa:
		return n.labelCount < reverseIPv4Labels && hasOnlyAddrLabels(n)
	case ip6Arpa:
		return n.labelCount < reverseIPv6Labels && hasOnlyAddrLabels(n)
	}
	return false
}

// hasOnlyAddrLabels reports whether all labels in front of in-addr.arpa or ip6.arpa can be part of an IP address: a
// number up to 255, or one hexadecimal digit.
func hasOnlyAddrLabels(n *Name) bool {
	for i := range n.labelCount - arpaLabels {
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

// findSRVWithoutUnderscores looks up PORT.PROTOCOL.SERVICE.NAMESPACE.svc as if its first two labels began with an
// underscore. CoreDNS accepts such names too.
func (v View) findSRVWithoutUnderscores(n *Name, depth int) *nameEntry {
	inClusterDomain := n.labelCount-depth == v.tree.zone.labelCount
	if depth != 5 || !inClusterDomain || string(n.label(4)) != "svc" {
		return nil
	}

	// Copy the port and protocol labels so that each starts with an underscore, as in "_http". The underscore is always
	// written first. A label that already has one overwrites it.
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
	end += copy(buf[end:], service)
	return v.tree.names.find(buf[:end])
}

// lookupPodAddr returns the address in a name of the form 10-244-1-5.NAMESPACE.pod, if Options.Pods allows that name.
// In the default mode ("pods insecure" in CoreDNS), any address is answered in a namespace that exists. The
// specification deprecates these names, but still requires them.
func (v View) lookupPodAddr(n *Name, depth int) (netip.Addr, bool) {
	inClusterDomain := n.labelCount-depth == v.tree.zone.labelCount
	if !inClusterDomain || !v.isPodName(n, depth) {
		return netip.Addr{}, false
	}

	addr, ok := parseDashedLabel(n.label(0))
	return addr, ok && v.tree.zone.options.allowsPodName(n.label(1), addr)
}

// isPodName reports whether a name has the form LABEL.NAMESPACE.pod, with a namespace that exists.
func (v View) isPodName(n *Name, depth int) bool {
	return depth == 3 && string(n.label(2)) == "pod" && v.tree.names.find(n.suffixFrom(1)) != nil
}

// mayBeUnsyncedPod reports whether a name that was not found could still belong to a pod, because the initial sync of
// pods has not finished.
func (v View) mayBeUnsyncedPod(n *Name, depth int) bool {
	if v.tree.zone.options.podsAreSynced() || !v.isPodName(n, depth) {
		return false
	}
	_, ok := parseDashedLabel(n.label(0))
	return ok
}

// parseDashedLabel parses an address that is written as a DNS label, such as "10-244-1-5" or "2001-db8--1".
func parseDashedLabel(label []byte) (netip.Addr, bool) {
	if addr, ok := parseDashedIPv4(label); ok {
		return addr, true
	}

	for _, c := range label {
		if _, isHex := parseNibble(c); !isHex && c != '-' {
			return netip.Addr{}, false
		}
	}

	withColons := bytes.ReplaceAll(label, []byte("-"), []byte(":"))
	addr, err := netip.ParseAddr(string(withColons))
	return addr, err == nil
}

// parseDashedIPv4 parses a label such as "10-244-1-5" without allocating.
func parseDashedIPv4(label []byte) (netip.Addr, bool) {
	var octets [4]byte
	for i := range octets {
		part, rest, hasDash := bytes.Cut(label, []byte("-"))
		octet, ok := parseOctet(part)
		needsDash := i < len(octets)-1
		if !ok || hasDash != needsDash {
			return netip.Addr{}, false
		}
		octets[i] = octet
		label = rest
	}
	return netip.AddrFrom4(octets), true
}

// appendPodAddr appends the address of a pod name, or a NODATA answer if qtype does not match the address family.
func (v View) appendPodAddr(msg []byte, addr netip.Addr, qtype uint16, apex int) ([]byte, Answer) {
	if (addr.Is4() && qtype == TypeA) || (addr.Is6() && qtype == TypeAAAA) {
		return appendAddr(msg, questionNamePointer, v.tree.zone.ttl, addr), Answer{Answers: 1}
	}
	return v.appendNoData(msg, apex)
}

// appendCNAMEChain answers an A or AAAA query for an ExternalName Service. It appends the CNAME and follows it, until a
// target leaves the cluster domain that was queried. That domain is extraDomain, or the main one if extraDomain is "".
//
// If a target inside the domain has no address, the whole answer is NODATA (coredns#6088).
func (v View) appendCNAMEChain(
	msg []byte, entry *nameEntry, qtype uint16, limit int, rotation uint32, apexOffset int, extraDomain string,
) ([]byte, Answer) {
	z := v.tree.zone
	questionEnd := len(msg)
	owner := uint16(questionNamePointer)
	var answer Answer
	var name Name

	for range maxCNAMEChain {
		// Append the CNAME. Its target is the owner of the next record.
		target := entry.cnameTarget()
		msg = appendRecordHeader(msg, owner, TypeCNAME, z.ttl, len(target))
		targetOffset := len(msg)
		msg = append(msg, target...)
		answer.Answers++
		if len(msg) > limit || targetOffset > maxPointerOffset {
			return msg[:questionEnd], Answer{Truncated: true}
		}
		owner = pointerBits | uint16(targetOffset)

		// If the target is outside the queried cluster domain, stop here and let the caller resolve it.
		name.Parse(msg[targetOffset:])
		depth, targetDomain, inZone := z.matchZone(&name)
		if !inZone || targetDomain != extraDomain {
			answer.CNAMETarget = target
			answer.TargetInCluster = inZone
			return msg, answer
		}

		// Extra domains have no records of their own, so look the target up in the cluster domain.
		if extraDomain != "" {
			if ok := name.setFromLabelsAndDomain(&name, depth, z.domain); !ok {
				break
			}
		}

		// The target may be a pod name, such as 10-244-1-5.NAMESPACE.pod, which contains its own address.
		if pod, ok := v.lookupPodAddr(&name, depth); ok && pod.Is4() == (qtype == TypeA) {
			out := appendAddr(msg, owner, z.ttl, pod)
			if len(out) > limit {
				answer.Truncated = true
				return msg, answer
			}
			answer.Answers++
			return out, answer
		}

		entry = v.findName(&name)
		if entry == nil {
			break
		}
		if entry.cnameTarget() != "" {
			continue // the target is another ExternalName Service
		}
		set := entry.findRRSet(qtype)
		if set == nil {
			break
		}

		// Append the final addresses. The pre-rendered records carry the queried name, so point their names at the last CNAME
		// target instead.
		out, final := appendRRSet(msg, set, limit, rotation)
		for offset := len(msg); offset < len(out); offset += set.addrRecordLen() {
			binary.BigEndian.PutUint16(out[offset:], owner)
		}
		final.Answers += answer.Answers
		return out, final
	}

	// The chain is too long or leads to no address, so drop the CNAMEs again.
	return v.appendNoData(msg[:questionEnd], apexOffset)
}

// appendNXDomain answers that the name does not exist. Until the initial sync has finished that is not certain, so it
// answers SERVFAIL instead.
func (v View) appendNXDomain(msg []byte, apex int) ([]byte, Answer) {
	if !v.tree.isSynced {
		return msg, Answer{Rcode: RcodeServFail}
	}
	return v.appendSOA(msg, apex), Answer{Rcode: RcodeNXDomain, Authority: 1}
}

func (v View) appendNoData(msg []byte, apex int) ([]byte, Answer) {
	return v.appendSOA(msg, apex), Answer{Authority: 1}
}

// appendSOA appends the SOA record of a zone. apex is the offset of the zone's name in msg. The serial number is the
// revision of the table.
func (v View) appendSOA(msg []byte, apex int) []byte {
	const (
		nameserver = "\x02ns\x03dns"  // followed by a pointer to the apex
		mailbox    = "\x0ahostmaster" // followed by a pointer to the apex
		dataLen    = len(nameserver) + 2 + len(mailbox) + 2 + 5*4

		refresh = 7200
		retry   = 1800
		expire  = 86400
	)

	owner := pointerBits | uint16(apex)
	ttl := min(v.tree.zone.ttl, maxSOATTL)
	msg = appendRecordHeader(msg, owner, TypeSOA, ttl, dataLen)
	msg = binary.BigEndian.AppendUint16(append(msg, nameserver...), owner)
	msg = binary.BigEndian.AppendUint16(append(msg, mailbox...), owner)
	for _, field := range [...]uint32{uint32(v.tree.revision), refresh, retry, expire, ttl} {
		msg = binary.BigEndian.AppendUint32(msg, field)
	}
	return msg
}

func appendRRSet(msg []byte, set *rrset, limit int, rotation uint32) ([]byte, Answer) {
	room := max(0, limit-len(msg))
	if set.qtype == TypeA || set.qtype == TypeAAAA {
		return appendRotatedAddrs(msg, set, room, rotation)
	}

	out := append(msg, set.body[:min(room, len(set.body))]...)
	answers := int(set.answerCount)
	extra := int(set.additionalCount)
	if len(set.body) > room {
		// The size limit may have cut a record in half, so keep only whole records. Additional records come last, and are
		// therefore dropped before answers.
		body, kept := TruncateRecords(out[len(msg):], answers+extra, room)
		out = out[:len(msg)+len(body)]
		answers = min(answers, kept)
		extra = kept - answers
	}

	truncated := answers < int(set.answerCount) || !set.hasAllRecords
	return out, Answer{Answers: uint16(answers), Extra: uint16(extra), Truncated: truncated}
}

// appendRotatedAddrs appends as many A or AAAA records as fit into room bytes. It rotates their order, to spread the
// load of clients that always use the first address. The nearest addresses rotate separately and stay at the front.
func appendRotatedAddrs(msg []byte, set *rrset, room int, rotation uint32) ([]byte, Answer) {
	recordLen := set.addrRecordLen()
	count := min(int(set.answerCount), room/recordLen)
	remaining := count * recordLen
	nearestEnd := int(set.nearestCount) * recordLen

	for _, group := range [2]string{set.body[:nearestEnd], set.body[nearestEnd:]} {
		if len(group) == 0 {
			continue
		}
		first := int(rotation) % (len(group) / recordLen)
		cut := first * recordLen
		for _, part := range [2]string{group[cut:], group[:cut]} {
			part = part[:min(remaining, len(part))]
			msg = append(msg, part...)
			remaining -= len(part)
		}
	}

	truncated := count < int(set.answerCount) || !set.hasAllRecords
	return msg, Answer{Answers: uint16(count), Truncated: truncated}
}
