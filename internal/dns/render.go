package dns

import (
	"cmp"
	"encoding/binary"
	"math"
	"net/netip"
	"slices"
	"strings"
)

// Types and codes of DNS messages that this package speaks (RFC 1035, 3596, 2782, 8482).
const (
	TypeA     = 1
	TypeNS    = 2
	TypeCNAME = 5
	TypeSOA   = 6
	TypePTR   = 12
	TypeHINFO = 13
	TypeTXT   = 16
	TypeAAAA  = 28
	TypeSRV   = 33
	TypeANY   = 255

	RcodeSuccess  = 0
	RcodeFormErr  = 1
	RcodeServFail = 2
	RcodeNXDomain = 3
	RcodeNotImp   = 4
	RcodeRefused  = 5
)

const (
	headerLen       = 12
	maxMessageLen   = 65535
	questionPtr     = 0xC00C // the name at offset 12: the question's
	sizeA           = 16     // a whole A record whose owner is a pointer
	sizeAAAA        = 28
	typicalBodySize = 256 // bytes; a buffer of this size stays on the stack
	recordHeaderLen = 12  // of a record whose owner is a pointer
)

// rrset is the ready answer to one type of question at one name.
type rrset struct {
	qtype    uint16
	answers  uint16 // number of records that answer
	extra    uint16 // number of additional records, behind them
	nearest  uint16 // A and AAAA: the first ones, which rotate among themselves
	complete bool   // false: a message cannot hold more, and records were left out
	body     string
}

// nameEntry is a name of the tree with everything that is answered there. It is immutable.
type nameEntry struct {
	name string // wire
	sets []rrset
	refs int // namespaces only: the namespace object and the Services in it
}

func (e *nameEntry) key() string { return e.name }

// cnameTarget returns the wire name that a CNAME leads to; empty for other entries.
func (e *nameEntry) cnameTarget() string {
	if s := e.findRRSet(TypeCNAME); s != nil {
		return s.body[recordHeaderLen:]
	}
	return ""
}

func (e *nameEntry) findRRSet(qtype uint16) *rrset {
	for i := range e.sets {
		if e.sets[i].qtype == qtype {
			return &e.sets[i]
		}
	}
	return nil
}

// renderName makes the answers of a name. The offset of the answer section follows from the length of the name.
func renderName(n nameRecords, ttl uint32) *nameEntry {
	if n.cname != "" {
		return &nameEntry{name: n.name, sets: []rrset{singleRecordSet(TypeCNAME, ttl, n.cname)}}
	}
	sets := []rrset{renderAddrSet(n.items, TypeA, ttl), renderAddrSet(n.items, TypeAAAA, ttl), renderSRVSet(n.name, n.items, ttl)}
	sets = slices.DeleteFunc(sets, func(r rrset) bool { return r.answers == 0 })
	return &nameEntry{name: n.name, sets: append([]rrset(nil), sets...)}
}

// renderAddrSet are the A or AAAA records of a name, every address once.
func renderAddrSet(items []addrRecord, qtype uint16, ttl uint32) rrset {
	set := rrset{qtype: qtype, complete: true}
	body := make([]byte, 0, typicalBodySize)
	seen := make(map[netip.Addr]bool, len(items))
	for _, record := range items {
		if record.addr.Is4() != (qtype == TypeA) || seen[record.addr] {
			continue
		}
		if len(body) > maxMessageLen-maxNameLen-sizeAAAA {
			set.complete = false
			break
		}
		seen[record.addr] = true
		body = appendAddr(body, questionPtr, ttl, record.addr)
		set.answers++
		if record.distance == items[0].distance {
			set.nearest++
		}
	}

	set.body = string(body)
	return set
}

// renderSRVSet are the SRV records of a name and, as additional records, the addresses of their targets. Weights are
// CoreDNS's: 100 divided among all items, before those with the same target and port are taken together.
func renderSRVSet(name string, items []addrRecord, ttl uint32) rrset {
	set := rrset{qtype: TypeSRV, complete: true}
	body := make([]byte, 0, typicalBodySize)
	weight := uint16(max(1, math.Floor(100/float64(100*len(items))*100)))
	targetOffsets := map[string]int{} // offset in the message of each target
	type targetPort struct {
		target string
		port   uint16
	}

	seen := map[targetPort]bool{}
	for _, i := range items {
		if i.port == 0 || seen[targetPort{i.target, i.port}] {
			continue
		}
		if len(body) > maxMessageLen-2*maxNameLen-headerLen {
			set.complete = false
			break
		}

		seen[targetPort{i.target, i.port}] = true
		body = appendHeader(body, questionPtr, TypeSRV, ttl, 6+len(i.target))
		body = binary.BigEndian.AppendUint16(body, 0)
		body = binary.BigEndian.AppendUint16(body, weight)
		body = binary.BigEndian.AppendUint16(body, i.port)
		if _, ok := targetOffsets[i.target]; !ok {
			targetOffsets[i.target] = headerLen + len(name) + 4 + len(body)
		}

		body = append(body, i.target...)
		set.answers++
	}

	glue := slices.DeleteFunc(slices.Clone(items), func(i addrRecord) bool { return i.port == 0 })
	slices.SortFunc(glue,
		func(a, b addrRecord) int { return cmp.Or(a.addr.Compare(b.addr), strings.Compare(a.target, b.target)) })
	glue = slices.CompactFunc(glue, func(a, b addrRecord) bool { return a.addr == b.addr && a.target == b.target })
	for _, i := range glue {
		// A pointer has 14 bits. What lies beyond goes without its address: it is far over any UDP reply.
		if off, ok := targetOffsets[i.target]; ok && off < 1<<14 && len(body) < maxMessageLen-2*maxNameLen-headerLen {
			body = appendAddr(body, 0xC000|uint16(off), ttl, i.addr)
			set.extra++
		}
	}

	set.body = string(body)
	return set
}

func appendHeader(b []byte, owner, qtype uint16, ttl uint32, length int) []byte {
	b = binary.BigEndian.AppendUint16(b, owner)
	b = binary.BigEndian.AppendUint16(b, qtype)
	b = binary.BigEndian.AppendUint16(b, 1) // class IN
	b = binary.BigEndian.AppendUint32(b, ttl)
	return binary.BigEndian.AppendUint16(b, uint16(length))
}

func appendAddr(b []byte, owner uint16, ttl uint32, a netip.Addr) []byte {
	if a.Is4() {
		v := a.As4()
		return append(appendHeader(b, owner, TypeA, ttl, 4), v[:]...)
	}
	v := a.As16()
	return append(appendHeader(b, owner, TypeAAAA, ttl, 16), v[:]...)
}

// singleRecordSet is a set with one record, whose contents are a name.
func singleRecordSet(qtype uint16, ttl uint32, data string) rrset {
	header := appendHeader(nil, questionPtr, qtype, ttl, len(data))
	return rrset{qtype: qtype, answers: 1, complete: true, body: string(header) + data}
}
