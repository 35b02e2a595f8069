package server

import (
	"encoding/binary"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

const (
	headerLen = 12
	optLen    = 11   // an OPT record without options
	minUDP    = 512  // size that a client accepts if it does not say more (RFC 1035, 4.2.1)
	maxUDP    = 1232 // size that needs no fragments on any usual link (DNS Flag Day 2020)
	maxTCP    = 65535

	typeOPT  = 41
	typeIXFR = 251
	typeAXFR = 252
	classIN  = 1

	flagQR = 1 << 15
	flagAA = 1 << 10
	flagTC = 1 << 9
	flagRD = 1 << 8
	flagRA = 1 << 7
	flagAD = 1 << 5
	flagCD = 1 << 4

	rcodeBadVersion = 16 // its upper bits are in the OPT record (RFC 6891, 6.1.3)
)

// query has the parts of a received message that the server needs. It is reused, so that parsing allocates nothing.
type query struct {
	name dns.Name
	queryFields
}

// queryFields are reset for each message. The name is large, and parsing overwrites it.
type queryFields struct {
	qtype  uint16
	class  uint16
	flags  uint16
	end    int // offset after the question; 0 when that could not be read
	length int // of the message
	rcode  int // the reason to refuse the message, 0 for none

	edns  bool
	do    bool
	limit int // bytes of the reply

	shuffle bool // the addresses in the reply get a random order
}

// parse reads a message from the network. The reply may have at most limit bytes: maxTCP, or maxUDP and then not more
// than the client accepts. parse returns false if the message must not be answered: because it is malformed, or an
// answer itself. Two servers that answer answers would never stop.
func (q *query) parse(b []byte, limit int) bool {
	if len(b) < headerLen {
		return false
	}

	q.queryFields = queryFields{flags: binary.BigEndian.Uint16(b[2:]), length: len(b), limit: limit}
	if limit == maxUDP {
		q.limit = minUDP
	}
	if q.flags&flagQR != 0 {
		return false
	}
	if q.flags>>11&15 != 0 {
		q.rcode = dns.RcodeNotImp
		return true
	}

	q.rcode = dns.RcodeFormErr
	if binary.BigEndian.Uint16(b[4:]) != 1 {
		return true
	}

	n, ok := q.name.Parse(b[headerLen:])
	at := headerLen + n
	if !ok || at+4 > len(b) {
		return true
	}

	q.qtype, q.class = binary.BigEndian.Uint16(b[at:]), binary.BigEndian.Uint16(b[at+2:])
	q.end = at + 4
	records := 0
	for i := 6; i < headerLen; i += 2 {
		records += int(binary.BigEndian.Uint16(b[i:]))
	}

	if q.options(b, q.end, records) {
		q.rcode = q.refusal()
	}
	return true
}

// options finds the OPT record of a query. It returns false if there are two, or if a record is malformed.
func (q *query) options(b []byte, at, records int) bool {
	for range records {
		next := dns.NextRecordOffset(b, at)
		if next < 0 {
			return false
		}

		root := b[at] == 0
		at = dns.TTLOffset(b, at) - 4 // the end of the owner's name
		if binary.BigEndian.Uint16(b[at:]) == typeOPT {
			if q.edns || !root {
				return false
			}
			q.edns = true
			if q.limit < maxTCP {
				q.limit = min(max(int(binary.BigEndian.Uint16(b[at+2:])), minUDP), maxUDP)
			}
			if b[at+5] != 0 {
				q.rcode = rcodeBadVersion
			}
			q.do = b[at+6]&0x80 != 0
		}
		at = next
	}
	return true
}

// refusal is the response code for a well-formed query that the server does not support, 0 for other queries.
func (q *query) refusal() int {
	switch {
	case q.rcode == rcodeBadVersion:
		return q.rcode
	case q.class != classIN, q.qtype == typeAXFR, q.qtype == typeIXFR:
		return dns.RcodeRefused
	}
	return 0
}

// start begins a reply in out, with the header without counts, and the question in the client's spelling.
func (q *query) start(out, b []byte) []byte {
	out = append(out[:0], b[:headerLen]...)
	clear(out[4:headerLen])
	if q.end > 0 {
		binary.BigEndian.PutUint16(out[4:], 1)
		out = append(out, b[headerLen:q.end]...)
	}
	return out
}

// finish writes flags and counts. It appends an OPT record if the client has sent one.
func (q *query) finish(out []byte, flags uint16, rcode int, answers, authority, extra uint16) []byte {
	if q.shuffle && answers > 1 {
		shuffleAddrs(out, q.end, int(answers))
	}
	if q.edns {
		out = append(out, 0, 0, typeOPT, maxUDP>>8, maxUDP&255, byte(rcode>>4), 0, do(q.do), 0, 0, 0)
		extra++
	}
	flags |= flagQR | q.flags&(flagRD|flagCD) | q.flags&(15<<11) | uint16(rcode&15)
	binary.BigEndian.PutUint16(out[2:], flags)
	binary.BigEndian.PutUint16(out[6:], answers)
	binary.BigEndian.PutUint16(out[8:], authority)
	binary.BigEndian.PutUint16(out[10:], extra)
	return out
}

func do(on bool) byte {
	if on {
		return 0x80
	}
	return 0
}

// room is how many bytes a reply may have before the OPT record.
func (q *query) room() int {
	if q.edns {
		return q.limit - optLen
	}
	return q.limit
}

// write completes a reply with records that package miekg/dns encodes. out has the question.
func (q *query) write(out []byte, flags uint16, reply *directive.Reply) []byte {
	m := new(mdns.Msg)
	if err := m.Unpack(out); err != nil {
		return q.finish(out, 0, dns.RcodeServFail, 0, 0, 0)
	}

	m.Answer = reply.Answer
	m.Ns = reply.Ns
	m.Extra = reply.Extra
	m.Truncated, m.Compress = false, true // the header is still the client's
	for _, rr := range m.Answer {         // the client's spelling of the name
		if h := rr.Header(); strings.EqualFold(h.Name, m.Question[0].Name) {
			h.Name = m.Question[0].Name
		}
	}

	m.Truncate(q.room())
	if m.Truncated {
		flags |= flagTC
	}

	wire, err := m.Pack()
	if err != nil || len(wire) > q.room() {
		return q.finish(out, flagTC, dns.RcodeSuccess, 0, 0, 0)
	}

	return q.finish(append(out, wire[q.end:]...), flags, reply.Rcode, uint16(len(m.Answer)), uint16(len(m.Ns)),
		uint16(len(m.Extra)))
}
