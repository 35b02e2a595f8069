package dns

import (
	"cmp"
	"encoding/binary"
	"strings"
)

// MatchDomain returns the longest domain of the cluster that contains a name, or Domain if none does.
func (z Zone) MatchDomain(name string) string {
	wire, _ := ParseName(name)
	if wz, err := newZone(z); err == nil {
		if domain := wz.matchWireDomain(wire); domain != wz.domain {
			return strings.TrimSuffix(formatName(domain), ".")
		}
	}
	return z.Domain
}

// ExtraDomains returns the Options.ExtraDomains that are in force.
func (v View) ExtraDomains() []string { return v.tree.zone.options.ExtraDomains }

// matchWireDomain is Zone.MatchDomain for wire names.
func (z *zone) matchWireDomain(wire string) string {
	var n Name
	n.Parse([]byte(wire))
	_, extraDomain, _ := z.matchZone(&n)
	return cmp.Or(extraDomain, z.domain)
}

// setWithDomain sets n to the first labels of another name, followed by a domain. It returns false if that is too long.
func (n *Name) setWithDomain(src *Name, labels int, domain string) bool {
	var b [maxNameLen]byte
	_, ok := n.Parse(append(append(b[:0], src.wire[:src.starts[labels]]...), domain...))
	return ok
}

// AppendPTR is Append for a query of type PTR whose targets must be in a given domain, which is a wire name.
func (v View) AppendPTR(msg []byte, n *Name, domain string, limit int) ([]byte, Answer) {
	if a := v.findReverse(n); a != nil {
		return a.appendPTR(msg, v.tree.zone, cmp.Or(domain, v.tree.zone.domain), limit)
	}
	return v.AppendAnswer(msg, n, TypePTR, limit, 0)
}

// appendInExtraDomain appends the SRV or NS records of an entry, with their targets moved to a further domain. The data of
// each such record ends with the uncompressed target, and the owners of the additional records point to the targets.
func (v View) appendInExtraDomain(msg []byte, e *nameEntry, qtype uint16, domain string, limit int) ([]byte, Answer) {
	s := e.findRRSet(qtype)
	question := len(msg)
	target := recordHeaderLen
	if qtype == TypeSRV {
		target += 6 // priority, weight and port
	}

	a := Answer{Truncated: !s.complete}
	body := []byte(s.body)
	at := 0
	moved := map[int]int{} // the offset of each target in msg, by the offset for which it was rendered
	for ; a.Answers < s.answers; a.Answers++ {
		start, next := len(msg), NextRecordOffset(body, at)
		msg = append(append(msg, body[at:next-len(v.tree.zone.domain)]...), domain...)
		if len(msg)-start-target > maxNameLen {
			return msg[:question], Answer{Rcode: RcodeServFail}
		} else if len(msg) > limit {
			return msg[:start], Answer{Answers: a.Answers, Truncated: true}
		}
		binary.BigEndian.PutUint16(msg[start+recordHeaderLen-2:], uint16(len(msg)-start-recordHeaderLen))
		moved[headerLen+len(e.name)+4+at+target] = start + target
		at = next
	}

	for range s.extra {
		next := NextRecordOffset(body, at)
		owner := moved[int(binary.BigEndian.Uint16(body[at:])&^0xC000)]
		if owner < 1<<14 && len(msg)+next-at <= limit {
			msg = append(binary.BigEndian.AppendUint16(msg, 0xC000|uint16(owner)), body[at+2:next]...)
			a.Extra++
		}
		at = next
	}
	return msg, a
}
