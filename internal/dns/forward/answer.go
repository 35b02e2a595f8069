package forward

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
)

// Answer is an upstream's answer in wire format, ready to be sent to clients. It is immutable.
type Answer struct {
	Rcode                     int
	Authoritative             bool
	AuthenticatedData         bool   // the upstream validated the answer with DNSSEC
	Truncated                 bool   // the full answer could not be fetched; such an answer is never cached
	Answers, Authority, Extra uint16 // number of records in each section
	ExceededLimit             string // describes the limit that rejected the query, if any

	wire           []byte // the whole message
	recordsOffset  int    // offset of the first record in wire
	ttlOffsets     []int  // offset of each record's TTL in wire
	receivedAt     time.Time
	cacheTTL       time.Duration // how long the answer may be cached
	keepTTL        bool          // the TTLs do not count down
	hasQueriedType bool
	isStale        bool   // the answer has expired
	staleTTL       uint32 // TTL of all records in a stale answer
}

// newFailureAnswer returns the SERVFAIL answer that is used when no upstream responds.
func newFailureAnswer(q Query, cfg *CacheConfig) *Answer {
	msg := new(mdns.Msg).SetQuestion(q.fqdn(), q.Type)
	msg.Rcode = mdns.RcodeServerFailure
	return &Answer{Rcode: msg.Rcode, receivedAt: time.Now(), cacheTTL: cfg.ApplyTTLs(msg)}
}

// newAnswer converts an upstream's message to an Answer. It encodes the records again, so that nothing malformed
// reaches a client.
func newAnswer(msg *mdns.Msg, cfg *CacheConfig) (*Answer, error) {
	// OPT and TSIG records are meant for this server, not for its clients.
	msg.Extra = slices.DeleteFunc(msg.Extra, func(rr mdns.RR) bool {
		rrtype := rr.Header().Rrtype
		return rrtype == mdns.TypeOPT || rrtype == mdns.TypeTSIG
	})

	var cacheTTL time.Duration
	if !msg.Truncated {
		cacheTTL = cfg.ApplyTTLs(msg)
	}

	msg.Compress = true
	wire, err := msg.Pack()
	if err != nil {
		return nil, fmt.Errorf("encode the upstream's answer: %w", err)
	}

	var name dns.Name
	nameLen, ok := name.Parse(wire[headerLen:])
	if !ok || msg.Rcode > 15 { // extended response codes do not fit into the header
		return nil, fmt.Errorf("the upstream's answer has response code %d", msg.Rcode)
	}

	answer := &Answer{
		Rcode:             msg.Rcode,
		Authoritative:     msg.Authoritative,
		AuthenticatedData: msg.AuthenticatedData,
		Truncated:         msg.Truncated,
		Answers:           uint16(len(msg.Answer)),
		Authority:         uint16(len(msg.Ns)),
		Extra:             uint16(len(msg.Extra)),
		wire:              wire,
		recordsOffset:     headerLen + nameLen + 4, // the question ends with its type and class
		receivedAt:        time.Now(),
		cacheTTL:          cacheTTL,
		keepTTL:           cfg.KeepTTL,
		hasQueriedType:    msg.Rcode == mdns.RcodeSuccess && hasQueriedType(msg),
	}

	// Remember where the TTLs are, so that AppendRecords can count them down without parsing.
	for offset := answer.recordsOffset; offset < len(wire); {
		next := dns.NextRecordOffset(wire, offset)
		if next < 0 {
			return nil, fmt.Errorf("the upstream's answer ends early, at byte %d", offset)
		}
		answer.ttlOffsets = append(answer.ttlOffsets, dns.TTLOffset(wire, offset))
		offset = next
	}
	return answer, nil
}

// isConclusive reports whether the answer is NOERROR or NXDOMAIN, and so tells whether the name exists.
func (a *Answer) isConclusive() bool { return isConclusiveRcode(a.Rcode) }

func isConclusiveRcode(rcode int) bool {
	return rcode == mdns.RcodeSuccess || rcode == mdns.RcodeNameError
}

// withMoreRecords returns the answer that has more answer records. On a tie, or if earlier is nil, it returns later.
func withMoreRecords(earlier, later *Answer) *Answer {
	if earlier != nil && earlier.Answers > later.Answers {
		return earlier
	}
	return later
}

// AppendRecords appends the records, with their remaining TTLs, to a message that ends with the question.
func (a *Answer) AppendRecords(msg []byte) []byte {
	shift := len(msg) - a.recordsOffset // converts an offset in a.wire to one in msg
	msg = append(msg, a.wire[a.recordsOffset:]...)

	age := uint32(max(0, time.Since(a.receivedAt)) / time.Second)
	if a.keepTTL {
		age = 0
	}

	for _, offset := range a.ttlOffsets {
		field := msg[shift+offset:]
		ttl := binary.BigEndian.Uint32(field)
		ttl -= min(age, ttl)
		if a.isStale {
			ttl = a.staleTTL
		}
		binary.BigEndian.PutUint32(field, ttl)
	}
	return msg
}

// Records returns the records of the answer section, with their remaining TTLs.
func (a *Answer) Records() ([]mdns.RR, error) {
	if a.Answers == 0 {
		return nil, nil
	}

	headerAndQuestion := slices.Clone(a.wire[:a.recordsOffset])
	wire := a.AppendRecords(headerAndQuestion)

	msg := new(mdns.Msg)
	if err := msg.Unpack(wire); err != nil {
		return nil, fmt.Errorf("read a cached answer: %w", err)
	}
	return msg.Answer, nil
}
