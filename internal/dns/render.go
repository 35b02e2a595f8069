package dns

import (
	"cmp"
	"encoding/binary"
	"math"
	"net/netip"
	"slices"
	"strings"
)

// The record types and response codes that this package uses (RFC 1035, 3596, 2782, 8482).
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

// Sizes in the wire format, in bytes. Record sizes assume that the owner name is a compression pointer.
const (
	headerLen       = 12
	typeClassLen    = 4 // the type and class that follow a name
	recordHeaderLen = 12
	srvFixedLen     = 6 // the priority, weight and port that precede an SRV target
	aRecordLen      = 16
	aaaaRecordLen   = 28
	maxMessageLen   = 65535
	typicalBodySize = 256 // initial buffer for a record set, small enough to stay on the stack
)

// Name compression (RFC 1035, 4.1.4).
const (
	pointerBits         = 0xC000                  // marks the remaining 14 bits as an offset into the message
	maxPointerOffset    = 1<<14 - 1               // highest offset that a pointer can reach
	questionNamePointer = pointerBits | headerLen // points to the name in the question
)

// rrset is the pre-rendered answer for one name and query type.
type rrset struct {
	qtype           uint16
	answerCount     uint16 // number of answer records
	additionalCount uint16 // number of additional records, which follow the answers
	nearestCount    uint16 // how many A or AAAA records, from the first, belong to the topologically nearest endpoints
	hasAllRecords   bool   // false if records were left out because no message could hold them
	body            string // the records in wire format
}

// addrRecordLen returns the size of each record in an A or AAAA set.
func (s *rrset) addrRecordLen() int { return len(s.body) / int(s.answerCount) }

// nameEntry is a name in the tree, with its pre-rendered answers. It is immutable.
type nameEntry struct {
	name          string // in wire format
	rrsets        []rrset
	namespaceRefs int // reference count of a NAMESPACE.svc or NAMESPACE.pod name; see Table.addNamespaceRefs
}

func (e *nameEntry) key() string { return e.name }

// cnameTarget returns the wire name that the entry's CNAME points to, or "" if it has no CNAME.
func (e *nameEntry) cnameTarget() string {
	if s := e.findRRSet(TypeCNAME); s != nil {
		return s.body[recordHeaderLen:]
	}
	return ""
}

func (e *nameEntry) findRRSet(qtype uint16) *rrset {
	for i := range e.rrsets {
		if e.rrsets[i].qtype == qtype {
			return &e.rrsets[i]
		}
	}
	return nil
}

// answerSectionOffset returns the offset of the first answer record in a reply to a query for a wire name.
func answerSectionOffset(name string) int { return headerLen + len(name) + typeClassLen }

// renderName renders the answers of a name in wire format.
func renderName(n nameRecords, ttl uint32) *nameEntry {
	if n.cname != "" {
		return &nameEntry{name: n.name, rrsets: []rrset{singleRecordSet(TypeCNAME, ttl, n.cname)}}
	}

	sets := []rrset{
		renderAddrSet(n.addrRecords, TypeA, ttl),
		renderAddrSet(n.addrRecords, TypeAAAA, ttl),
		renderSRVSet(n.name, n.addrRecords, ttl),
	}
	sets = slices.DeleteFunc(sets, func(set rrset) bool { return set.answerCount == 0 })
	return &nameEntry{name: n.name, rrsets: append([]rrset(nil), sets...)} // the copy drops the unused capacity
}

// renderAddrSet renders the A or AAAA records of a name, without duplicates.
func renderAddrSet(items []addrRecord, qtype uint16, ttl uint32) rrset {
	set := rrset{qtype: qtype, hasAllRecords: true}
	body := make([]byte, 0, typicalBodySize)
	seen := make(map[netip.Addr]bool, len(items))
	for _, record := range items {
		if record.addr.Is4() != (qtype == TypeA) || seen[record.addr] {
			continue
		}
		if len(body) > maxMessageLen-maxNameLen-aaaaRecordLen { // leave room for the question and this record
			set.hasAllRecords = false
			break
		}

		seen[record.addr] = true
		body = appendAddr(body, questionNamePointer, ttl, record.addr)
		set.answerCount++
		if record.distance == items[0].distance { // items are sorted by topology distance, nearest first
			set.nearestCount++
		}
	}

	set.body = string(body)
	return set
}

// renderSRVSet renders the SRV records of a name, followed by the addresses of their targets as additional records. As
// in CoreDNS, each weight is 100 divided by len(items), and that count includes duplicates.
func renderSRVSet(name string, items []addrRecord, ttl uint32) rrset {
	const maxBodyLen = maxMessageLen - 2*maxNameLen - headerLen
	type targetPort struct {
		target string
		port   uint16
	}

	set := rrset{qtype: TypeSRV, hasAllRecords: true}
	body := make([]byte, 0, typicalBodySize)
	weight := uint16(max(1, math.Floor(100/float64(100*len(items))*100)))
	targetOffsets := map[string]int{} // where each target first appears in the message
	seen := map[targetPort]bool{}

	for _, item := range items {
		key := targetPort{target: item.srvTarget, port: item.port}
		if item.port == 0 || seen[key] { // port 0 marks an item without an SRV record
			continue
		}
		if len(body) > maxBodyLen {
			set.hasAllRecords = false
			break
		}
		seen[key] = true

		body = appendRecordHeader(body, questionNamePointer, TypeSRV, ttl, srvFixedLen+len(item.srvTarget))
		body = binary.BigEndian.AppendUint16(body, 0) // priority
		body = binary.BigEndian.AppendUint16(body, weight)
		body = binary.BigEndian.AppendUint16(body, item.port)
		if _, ok := targetOffsets[item.srvTarget]; !ok {
			targetOffsets[item.srvTarget] = answerSectionOffset(name) + len(body)
		}
		body = append(body, item.srvTarget...)
		set.answerCount++
	}

	// Append the targets' addresses as additional records. Their names are compression pointers, which reach only the
	// first 16 KiB of a message, so skip targets beyond that. Such a reply is far too large for UDP anyway.
	for _, glue := range glueRecords(items) {
		offset, ok := targetOffsets[glue.srvTarget]
		if ok && offset <= maxPointerOffset && len(body) < maxBodyLen {
			body = appendAddr(body, pointerBits|uint16(offset), ttl, glue.addr)
			set.additionalCount++
		}
	}

	set.body = string(body)
	return set
}

// glueRecords returns the addresses for the additional section of an SRV answer, sorted and without duplicates.
func glueRecords(items []addrRecord) []addrRecord {
	glue := slices.DeleteFunc(slices.Clone(items), func(item addrRecord) bool { return item.port == 0 })
	slices.SortFunc(glue, func(a, b addrRecord) int {
		return cmp.Or(a.addr.Compare(b.addr), strings.Compare(a.srvTarget, b.srvTarget))
	})
	return slices.CompactFunc(glue, func(a, b addrRecord) bool { return a.addr == b.addr && a.srvTarget == b.srvTarget })
}

// appendRecordHeader appends the part of a record that precedes its data. owner is a compression pointer, and length is
// the size of the data.
func appendRecordHeader(b []byte, owner, qtype uint16, ttl uint32, length int) []byte {
	b = binary.BigEndian.AppendUint16(b, owner)
	b = binary.BigEndian.AppendUint16(b, qtype)
	b = binary.BigEndian.AppendUint16(b, 1) // class IN
	b = binary.BigEndian.AppendUint32(b, ttl)
	return binary.BigEndian.AppendUint16(b, uint16(length))
}

// appendAddr appends an A or AAAA record. owner is a compression pointer.
func appendAddr(b []byte, owner uint16, ttl uint32, a netip.Addr) []byte {
	if a.Is4() {
		v := a.As4()
		return append(appendRecordHeader(b, owner, TypeA, ttl, 4), v[:]...)
	}
	v := a.As16()
	return append(appendRecordHeader(b, owner, TypeAAAA, ttl, 16), v[:]...)
}

// singleRecordSet returns a set that consists of one record with the given data.
func singleRecordSet(qtype uint16, ttl uint32, data string) rrset {
	header := appendRecordHeader(nil, questionNamePointer, qtype, ttl, len(data))
	return rrset{qtype: qtype, answerCount: 1, hasAllRecords: true, body: string(header) + data}
}
