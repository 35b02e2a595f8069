package server

import (
	"encoding/binary"
	"strings"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

const (
	headerLen  = 12
	optLen     = 11   // an OPT record without options
	minUDPSize = 512  // size that a client accepts if it does not say more (RFC 1035, 4.2.1)
	maxUDPSize = 1232 // size that needs no fragments on any usual link (DNS Flag Day 2020)
	maxTCPSize = 65535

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
	qtype       uint16
	class       uint16
	flags       uint16
	questionEnd int // offset after the question; 0 when that could not be read
	length      int // of the message
	rcode       int // the reason to refuse the message, 0 for none

	edns        bool
	dnssecOK    bool
	maxReplyLen int // bytes of the reply

	shuffle bool // the addresses in the reply get a random order
}

// parse reads a message from the network. The reply may have at most limit bytes: maxTCPSize, or maxUDPSize and then not more
// than the client accepts. parse returns false if the message must not be answered: because it is malformed, or an
// answer itself. Two servers that answer answers would never stop.
func (q *query) parse(msg []byte, limit int) bool {
	if len(msg) < headerLen {
		return false
	}

	q.queryFields = queryFields{flags: binary.BigEndian.Uint16(msg[2:]), length: len(msg), maxReplyLen: limit}
	if limit == maxUDPSize {
		q.maxReplyLen = minUDPSize
	}
	if q.flags&flagQR != 0 {
		return false
	}
	if q.flags>>11&15 != 0 {
		q.rcode = dns.RcodeNotImp
		return true
	}

	q.rcode = dns.RcodeFormErr
	if binary.BigEndian.Uint16(msg[4:]) != 1 {
		return true
	}

	n, ok := q.name.Parse(msg[headerLen:])
	offset := headerLen + n
	if !ok || offset+4 > len(msg) {
		return true
	}

	q.qtype, q.class = binary.BigEndian.Uint16(msg[offset:]), binary.BigEndian.Uint16(msg[offset+2:])
	q.questionEnd = offset + 4
	records := 0
	for i := 6; i < headerLen; i += 2 {
		records += int(binary.BigEndian.Uint16(msg[i:]))
	}

	if q.parseEDNS(msg, q.questionEnd, records) {
		q.rcode = q.unsupportedRcode()
	}
	return true
}

// parseEDNS finds the OPT record of a query. It returns false if there are two, or if a record is malformed.
func (q *query) parseEDNS(msg []byte, offset, records int) bool {
	for range records {
		next := dns.NextRecordOffset(msg, offset)
		if next < 0 {
			return false
		}

		root := msg[offset] == 0
		offset = dns.TTLOffset(msg, offset) - 4 // the end of the owner's name
		if binary.BigEndian.Uint16(msg[offset:]) == typeOPT {
			if q.edns || !root {
				return false
			}
			q.edns = true
			if q.maxReplyLen < maxTCPSize {
				q.maxReplyLen = min(max(int(binary.BigEndian.Uint16(msg[offset+2:])), minUDPSize), maxUDPSize)
			}
			if msg[offset+5] != 0 {
				q.rcode = rcodeBadVersion
			}
			q.dnssecOK = msg[offset+6]&0x80 != 0
		}
		offset = next
	}
	return true
}

// unsupportedRcode is the response code for a well-formed query that the server does not support, 0 for other queries.
func (q *query) unsupportedRcode() int {
	switch {
	case q.rcode == rcodeBadVersion:
		return q.rcode
	case q.class != classIN, q.qtype == typeAXFR, q.qtype == typeIXFR:
		return dns.RcodeRefused
	}
	return 0
}

// startReply begins a reply in out, with the header without counts, and the question in the client's spelling.
func (q *query) startReply(out, request []byte) []byte {
	out = append(out[:0], request[:headerLen]...)
	clear(out[4:headerLen])
	if q.questionEnd > 0 {
		binary.BigEndian.PutUint16(out[4:], 1)
		out = append(out, request[headerLen:q.questionEnd]...)
	}
	return out
}

// finishReply writes flags and counts. It appends an OPT record if the client has sent one.
func (q *query) finishReply(out []byte, flags uint16, rcode int, answers, authority, extra uint16) []byte {
	if q.shuffle && answers > 1 {
		shuffleAddrs(out, q.questionEnd, int(answers))
	}
	if q.edns {
		out = append(out, 0, 0, typeOPT, maxUDPSize>>8, maxUDPSize&255, byte(rcode>>4), 0, doBit(q.dnssecOK), 0, 0, 0)
		extra++
	}
	flags |= flagQR | q.flags&(flagRD|flagCD) | q.flags&(15<<11) | uint16(rcode&15)
	binary.BigEndian.PutUint16(out[2:], flags)
	binary.BigEndian.PutUint16(out[6:], answers)
	binary.BigEndian.PutUint16(out[8:], authority)
	binary.BigEndian.PutUint16(out[10:], extra)
	return out
}

func doBit(on bool) byte {
	if on {
		return 0x80
	}
	return 0
}

// replyRoom is how many bytes a reply may have before the OPT record.
func (q *query) replyRoom() int {
	if q.edns {
		return q.maxReplyLen - optLen
	}
	return q.maxReplyLen
}

// writeRecords completes a reply with records that package miekg/dns encodes. out has the question.
func (q *query) writeRecords(out []byte, flags uint16, reply *directive.Reply) []byte {
	msg := new(mdns.Msg)
	if err := msg.Unpack(out); err != nil {
		return q.finishReply(out, 0, dns.RcodeServFail, 0, 0, 0)
	}

	msg.Answer = reply.Answer
	msg.Ns = reply.Ns
	msg.Extra = reply.Extra
	msg.Truncated, msg.Compress = false, true // the header is still the client's
	for _, rr := range msg.Answer {           // the client's spelling of the name
		if h := rr.Header(); strings.EqualFold(h.Name, msg.Question[0].Name) {
			h.Name = msg.Question[0].Name
		}
	}

	msg.Truncate(q.replyRoom())
	if msg.Truncated {
		flags |= flagTC
	}

	wire, err := msg.Pack()
	if err != nil || len(wire) > q.replyRoom() {
		return q.finishReply(out, flagTC, dns.RcodeSuccess, 0, 0, 0)
	}

	return q.finishReply(append(out, wire[q.questionEnd:]...), flags, reply.Rcode, uint16(len(msg.Answer)), uint16(len(msg.Ns)),
		uint16(len(msg.Extra)))
}
