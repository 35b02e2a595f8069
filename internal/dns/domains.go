package dns

import (
	"cmp"
	"encoding/binary"
	"strings"
)

// MatchDomain returns the longest domain of the cluster that contains name, or z.Domain if none does.
func (z Zone) MatchDomain(name string) string {
	wireZone, err := newZone(z)
	if err != nil {
		return z.Domain
	}

	wire, _ := ParseName(name)
	domain := wireZone.matchWireDomain(wire)
	if domain == wireZone.domain {
		return z.Domain
	}
	return strings.TrimSuffix(formatName(domain), ".")
}

// ExtraDomains returns the current value of Options.ExtraDomains.
func (v View) ExtraDomains() []string { return v.tree.zone.options.ExtraDomains }

// matchWireDomain is like Zone.MatchDomain, but takes and returns wire names.
func (z *zone) matchWireDomain(wire string) string {
	var n Name
	n.Parse([]byte(wire))
	_, extraDomain, _ := z.matchZone(&n)
	return cmp.Or(extraDomain, z.domain)
}

// setFromLabelsAndDomain sets n to the first labels of src, followed by domain. For example, it turns
// web.prod.svc.other.local into web.prod.svc.cluster.local with labels = 3. It returns false if the result is too long.
func (n *Name) setFromLabelsAndDomain(src *Name, labels int, domain string) bool {
	var buf [maxNameLen]byte
	wire := append(buf[:0], src.wire[:src.labelOffsets[labels]]...)
	wire = append(wire, domain...)
	_, ok := n.Parse(wire)
	return ok
}

// AppendPTR is like AppendAnswer for a PTR query, but puts the targets into the given domain. domain is a wire name; if
// it is empty, the cluster domain is used.
func (v View) AppendPTR(msg []byte, n *Name, domain string, limit int) ([]byte, Answer) {
	if a := v.findAddrByReverseName(n); a != nil {
		return a.appendPTR(msg, v.tree.zone, cmp.Or(domain, v.tree.zone.domain), limit)
	}
	return v.AppendAnswer(msg, n, TypePTR, limit, 0)
}

// appendInExtraDomain answers an SRV or NS query in one of Options.ExtraDomains. It copies the pre-rendered records,
// and replaces the cluster domain in their targets with domain.
//
// It relies on the rendered layout: each answer record ends with its uncompressed target, and the name of each
// additional record is a compression pointer to such a target.
func (v View) appendInExtraDomain(
	msg []byte, entry *nameEntry, qtype uint16, domain string, limit int,
) ([]byte, Answer) {
	set := entry.findRRSet(qtype)
	body := []byte(set.body)
	answer := Answer{Truncated: !set.hasAllRecords}
	questionEnd := len(msg)

	targetStart := recordHeaderLen // offset of the target within a record
	if qtype == TypeSRV {
		targetStart += srvFixedLen
	}

	// Copy the answer records with the new domain. That changes their length, so remember where each target has moved to.
	movedTargets := map[int]int{} // offset as rendered -> offset in msg
	offset := 0
	for range set.answerCount {
		start := len(msg)
		next := NextRecordOffset(body, offset)
		msg = append(msg, body[offset:next-len(v.tree.zone.domain)]...)
		msg = append(msg, domain...)

		recordLen := len(msg) - start
		if recordLen-targetStart > maxNameLen {
			return msg[:questionEnd], Answer{Rcode: RcodeServFail}
		}
		if len(msg) > limit {
			return msg[:start], Answer{Answers: answer.Answers, Truncated: true}
		}

		binary.BigEndian.PutUint16(msg[start+recordHeaderLen-2:], uint16(recordLen-recordHeaderLen)) // data length
		movedTargets[answerSectionOffset(entry.name)+offset+targetStart] = start + targetStart
		answer.Answers++
		offset = next
	}

	// Copy the additional records that fit. Their names are compression pointers to the targets above, so update them to
	// the new offsets.
	for range set.additionalCount {
		next := NextRecordOffset(body, offset)
		oldOwner := int(binary.BigEndian.Uint16(body[offset:]) &^ pointerBits)
		owner := movedTargets[oldOwner]
		if owner <= maxPointerOffset && len(msg)+next-offset <= limit {
			msg = binary.BigEndian.AppendUint16(msg, pointerBits|uint16(owner))
			msg = append(msg, body[offset+2:next]...)
			answer.Extra++
		}
		offset = next
	}
	return msg, answer
}
