package forward

import (
	"encoding/binary"
	"fmt"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
)

// Answer is an upstream's answer, ready to be sent. It is immutable.
type Answer struct {
	Rcode                     int
	Authoritative             bool
	AuthenticatedData         bool // the upstream has validated it
	Truncated                 bool // it is truncated, and the rest could not be fetched; it is never cached
	Answers, Authority, Extra uint16
	ExceededLimit             string // names the limit that has rejected the query, if one has

	wire          []byte // the whole message
	recordsOffset int    // offset in wire of the records
	ttlOffsets    []int  // offsets in wire of their TTLs
	receivedAt    time.Time
	cacheTTL      time.Duration // how long it may be cached
	keepTTL       bool          // its TTLs do not count down
	positive      bool          // it has records of the type that was asked for
	stale         bool          // it has expired
	staleTTL      uint32
}

// newFailureAnswer is the answer when no upstream answers.
func newFailureAnswer(q Query, cfg *CacheConfig) *Answer {
	m := new(mdns.Msg).SetQuestion(q.fqdn(), q.Type)
	m.Rcode = mdns.RcodeServerFailure
	return &Answer{Rcode: m.Rcode, receivedAt: time.Now(), cacheTTL: cfg.ApplyTTLs(m)}
}

// newAnswer turns an upstream's message into an answer, without the OPT record, which is only for this server. It
// encodes the records again, so that no malformed part reaches a client.
func newAnswer(msg *mdns.Msg, cfg *CacheConfig) (*Answer, error) {
	kept := msg.Extra[:0]
	for _, rr := range msg.Extra {
		if t := rr.Header().Rrtype; t != mdns.TypeOPT && t != mdns.TypeTSIG {
			kept = append(kept, rr)
		}
	}

	msg.Extra = kept
	var cacheTTL time.Duration
	if !msg.Truncated {
		cacheTTL = cfg.ApplyTTLs(msg)
	}

	msg.Compress = true
	wire, err := msg.Pack()
	if err != nil {
		return nil, fmt.Errorf("encode the upstream's answer: %w", err)
	}

	var n dns.Name
	length, ok := n.Parse(wire[headerLen:])
	if !ok || msg.Rcode > 15 {
		return nil, fmt.Errorf("the upstream's answer has response code %d", msg.Rcode)
	}

	a := &Answer{
		Rcode:             msg.Rcode,
		Authoritative:     msg.Authoritative,
		AuthenticatedData: msg.AuthenticatedData,
		Truncated:         msg.Truncated,
		Answers:           uint16(len(msg.Answer)),
		Authority:         uint16(len(msg.Ns)),
		Extra:             uint16(len(msg.Extra)),
		wire:              wire,
		recordsOffset:     headerLen + length + 4,
		receivedAt:        time.Now(),
		cacheTTL:          cacheTTL,
		keepTTL:           cfg.KeepTTL,
		positive:          msg.Rcode == mdns.RcodeSuccess && hasQueriedType(msg),
	}

	for at, next := a.recordsOffset, 0; at < len(wire); at = next {
		next = dns.NextRecordOffset(wire, at)
		if next < 0 {
			return nil, fmt.Errorf("the upstream's answer ends early, at byte %d", at)
		}
		a.ttlOffsets = append(a.ttlOffsets, dns.TTLOffset(wire, at))
	}
	return a, nil
}

// isConclusive reports whether the answer says if the name exists.
func (a *Answer) isConclusive() bool { return isConclusiveRcode(a.Rcode) }

func isConclusiveRcode(rcode int) bool {
	return rcode == mdns.RcodeSuccess || rcode == mdns.RcodeNameError
}

// withMoreRecords returns the answer with more records, or else the later one. The earlier one may be nil.
func withMoreRecords(earlier, later *Answer) *Answer {
	if earlier != nil && earlier.Answers > later.Answers {
		return earlier
	}
	return later
}

// Append appends the records with their remaining TTLs to a message that ends with the question.
func (a *Answer) Append(msg []byte) []byte {
	moved := len(msg) - a.recordsOffset
	msg = append(msg, a.wire[a.recordsOffset:]...)
	age := uint32(max(0, time.Since(a.receivedAt)) / time.Second)
	if a.keepTTL {
		age = 0
	}

	for _, at := range a.ttlOffsets {
		ttl := msg[moved+at:]
		left := binary.BigEndian.Uint32(ttl)
		left -= min(age, left)
		if a.stale {
			left = a.staleTTL
		}
		binary.BigEndian.PutUint32(ttl, left)
	}
	return msg
}

// Records returns the records that answer the question, with their remaining TTLs.
func (a *Answer) Records() ([]mdns.RR, error) {
	if a.Answers == 0 {
		return nil, nil
	}
	m := new(mdns.Msg)
	if err := m.Unpack(a.Append(append([]byte(nil), a.wire[:a.recordsOffset]...))); err != nil {
		return nil, fmt.Errorf("read a cached answer: %w", err)
	}
	return m.Answer, nil
}
