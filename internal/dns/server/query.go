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
	optLen     = 11   // length of an OPT record without options
	minUDPSize = 512  // reply size that every client accepts (RFC 1035, 4.2.1)
	maxUDPSize = 1232 // reply size that avoids fragmentation on all common links (DNS Flag Day 2020)
	maxTCPSize = 65535

	typeOPT  = 41
	typeIXFR = 251
	typeAXFR = 252
	classIN  = 1

	rcodeBadVersion = 16 // BADVERS; its upper bits go into the OPT record (RFC 6891, 6.1.3)
)

// Offsets of the fields in the message header (RFC 1035, 4.1.1).
const (
	flagsOffset          = 2
	questionCountOffset  = 4
	answerCountOffset    = 6
	authorityCountOffset = 8
	extraCountOffset     = 10
)

// Bits in the flags field of the header.
const (
	noFlags = 0
	flagQR  = 1 << 15 // the message is a response
	flagAA  = 1 << 10 // authoritative answer
	flagTC  = 1 << 9  // truncated
	flagRD  = 1 << 8  // recursion desired
	flagRA  = 1 << 7  // recursion available
	flagAD  = 1 << 5  // authenticated data
	flagCD  = 1 << 4  // checking disabled

	opcodeMask = 15 << 11
	rcodeMask  = 15
)

// query holds the parts of a received message that the server needs. It is reused, so that parsing does not allocate.
type query struct {
	name dns.Name
	queryFields
}

// queryFields holds the fields of a query that are reset for each message. The name is not among them, because it is
// large and parsing overwrites it anyway.
type queryFields struct {
	qtype       uint16
	class       uint16
	flags       uint16
	questionEnd int // offset just past the question section; 0 if the question could not be parsed
	length      int // size of the whole message
	rejectRcode int // response code with which the query must be rejected; 0 if it is valid

	hasEDNS     bool // the query has an OPT record
	dnssecOK    bool // the DO bit is set
	maxReplyLen int

	shuffleAddrs bool // randomize the order of the addresses in the reply
}

// parse reads a message into q. limit is maxTCPSize or maxUDPSize; for UDP, the reply is further limited to the size
// that the client accepts. If the query must be rejected, parse sets q.rcode.
//
// It returns false if the message must not be answered at all, because it has no header or is itself a response.
// Otherwise two servers could answer each other's responses forever.
func (q *query) parse(msg []byte, limit int) bool {
	if len(msg) < headerLen {
		return false
	}

	q.queryFields = queryFields{
		flags:       binary.BigEndian.Uint16(msg[flagsOffset:]),
		length:      len(msg),
		maxReplyLen: limit,
	}
	if limit == maxUDPSize {
		q.maxReplyLen = minUDPSize // an OPT record may raise it
	}
	if q.flags&flagQR != 0 {
		return false
	}
	if q.flags&opcodeMask != 0 { // not a standard query
		q.rejectRcode = dns.RcodeNotImp
		return true
	}

	// The query counts as malformed until all of it is parsed.
	q.rejectRcode = dns.RcodeFormErr
	if binary.BigEndian.Uint16(msg[questionCountOffset:]) != 1 {
		return true
	}

	// The question is a name, followed by two bytes of type and two of class.
	nameLen, ok := q.name.Parse(msg[headerLen:])
	nameEnd := headerLen + nameLen
	if !ok || nameEnd+4 > len(msg) {
		return true
	}
	q.qtype = binary.BigEndian.Uint16(msg[nameEnd:])
	q.class = binary.BigEndian.Uint16(msg[nameEnd+2:])
	q.questionEnd = nameEnd + 4

	// Add up the counts of answer, authority and additional records. One of the records may be the OPT record of EDNS.
	records := 0
	for offset := answerCountOffset; offset <= extraCountOffset; offset += 2 {
		records += int(binary.BigEndian.Uint16(msg[offset:]))
	}
	if ok := q.parseEDNS(msg, q.questionEnd, records); ok {
		q.rejectRcode = q.unsupportedRcode()
	}
	return true
}

// parseEDNS scans the records that start at offset for an OPT record, and applies it to q. It returns false if a record
// is malformed, or if there is more than one OPT record.
func (q *query) parseEDNS(msg []byte, offset, records int) bool {
	for range records {
		next := dns.NextRecordOffset(msg, offset)
		if next < 0 {
			return false
		}

		ownerIsRoot := msg[offset] == 0
		fields := msg[dns.TTLOffset(msg, offset)-4:] // type, class and TTL
		offset = next
		if binary.BigEndian.Uint16(fields) != typeOPT {
			continue
		}
		if q.hasEDNS || !ownerIsRoot {
			return false
		}

		// An OPT record reuses these fields (RFC 6891, 6.1.2). The class (bytes 2 and 3) is the UDP payload size. The TTL
		// holds the EDNS version (byte 5) and the DO bit (top bit of byte 6).
		q.hasEDNS = true
		if q.maxReplyLen < maxTCPSize { // the query came over UDP
			payloadSize := int(binary.BigEndian.Uint16(fields[2:]))
			q.maxReplyLen = min(max(payloadSize, minUDPSize), maxUDPSize)
		}
		if version := fields[5]; version != 0 {
			q.rejectRcode = rcodeBadVersion
		}
		q.dnssecOK = fields[6]&0x80 != 0
	}
	return true
}

// unsupportedRcode returns the response code for a well-formed query that the server does not support, or 0 if the
// query is supported.
func (q *query) unsupportedRcode() int {
	switch {
	case q.rejectRcode == rcodeBadVersion:
		return q.rejectRcode
	case q.class != classIN, q.qtype == typeAXFR, q.qtype == typeIXFR:
		return dns.RcodeRefused
	}
	return 0
}

// startReply overwrites out with the beginning of a reply: the request's header without record counts, and its question
// in the client's letter case.
func (q *query) startReply(out, request []byte) []byte {
	out = append(out[:0], request[:headerLen]...)
	clear(out[questionCountOffset:headerLen])
	if q.questionEnd > 0 {
		binary.BigEndian.PutUint16(out[questionCountOffset:], 1)
		out = append(out, request[headerLen:q.questionEnd]...)
	}
	return out
}

// finishReply writes the flags, the response code and the record counts into the header of out. It appends an OPT
// record if the client sent one.
func (q *query) finishReply(out []byte, flags uint16, rcode int, answers, authority, extra uint16) []byte {
	if q.shuffleAddrs && answers > 1 {
		shuffleAddrs(out, q.questionEnd, int(answers))
	}

	if q.hasEDNS {
		out = append(out,
			0,          // root name
			0, typeOPT, // type
			maxUDPSize>>8, maxUDPSize&255, // UDP payload size
			byte(rcode>>4), 0, // upper bits of the response code, and version
			ednsFlagsByte(q.dnssecOK), 0, // flags
			0, 0, // data length
		)
		extra++
	}

	echoedFlags := q.flags & (opcodeMask | flagRD | flagCD)
	flags |= flagQR | echoedFlags | uint16(rcode&rcodeMask)
	binary.BigEndian.PutUint16(out[flagsOffset:], flags)
	binary.BigEndian.PutUint16(out[answerCountOffset:], answers)
	binary.BigEndian.PutUint16(out[authorityCountOffset:], authority)
	binary.BigEndian.PutUint16(out[extraCountOffset:], extra)
	return out
}

// ednsFlagsByte returns the first flags byte of an OPT record, which contains the DNSSEC OK bit.
func ednsFlagsByte(dnssecOK bool) byte {
	if dnssecOK {
		return 0x80
	}
	return 0
}

// replyRoom returns the maximum size of the reply, not counting its OPT record.
func (q *query) replyRoom() int {
	if q.hasEDNS {
		return q.maxReplyLen - optLen
	}
	return q.maxReplyLen
}

// writeRecords encodes the records of reply, truncating them if necessary, and finishes the message. out must hold just
// the header and the question.
func (q *query) writeRecords(out []byte, flags uint16, reply *directive.Reply) []byte {
	msg := new(mdns.Msg)
	if err := msg.Unpack(out); err != nil {
		return q.finishReply(out, noFlags, dns.RcodeServFail, 0, 0, 0)
	}
	msg.Answer = reply.Answer
	msg.Ns = reply.Ns
	msg.Extra = reply.Extra
	msg.Truncated = false // clear the TC bit in case the client's query had it set
	msg.Compress = true

	// Preserve the client's letter case.
	for _, rr := range msg.Answer {
		if header := rr.Header(); strings.EqualFold(header.Name, msg.Question[0].Name) {
			header.Name = msg.Question[0].Name
		}
	}

	msg.Truncate(q.replyRoom())
	if msg.Truncated {
		flags |= flagTC
	}
	wire, err := msg.Pack()
	if err != nil || len(wire) > q.replyRoom() {
		return q.finishReply(out, flagTC, dns.RcodeSuccess, 0, 0, 0) // an empty, truncated reply
	}

	out = append(out, wire[q.questionEnd:]...)
	return q.finishReply(out, flags, reply.Rcode, uint16(len(msg.Answer)), uint16(len(msg.Ns)), uint16(len(msg.Extra)))
}
