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

	wire     []byte // the whole message
	records  int    // offset in wire of the records
	ttls     []int  // offsets in wire of their TTLs
	received time.Time
	keep     time.Duration // how long it may be cached
	keepTTL  bool          // its TTLs do not count down
	positive bool          // it has records of the type that was asked for
	stale    bool          // it has expired
	staleTTL uint32
}

// failure is the answer when no upstream answers.
func failure(q Query, c *CacheConfig) *Answer {
	m := new(mdns.Msg).SetQuestion(q.text(), q.Type)
	m.Rcode = mdns.RcodeServerFailure
	return &Answer{Rcode: m.Rcode, received: time.Now(), keep: c.ApplyTTLs(m)}
}

// newAnswer turns an upstream's message into an answer, without the OPT record, which is only for this server. It
// encodes the records again, so that no malformed part reaches a client.
func newAnswer(m *mdns.Msg, c *CacheConfig) (*Answer, error) {
	kept := m.Extra[:0]
	for _, rr := range m.Extra {
		if t := rr.Header().Rrtype; t != mdns.TypeOPT && t != mdns.TypeTSIG {
			kept = append(kept, rr)
		}
	}

	m.Extra = kept
	var keep time.Duration
	if !m.Truncated {
		keep = c.ApplyTTLs(m)
	}

	m.Compress = true
	wire, err := m.Pack()
	if err != nil {
		return nil, fmt.Errorf("encode the upstream's answer: %w", err)
	}

	var n dns.Name
	length, ok := n.Parse(wire[headerLen:])
	if !ok || m.Rcode > 15 {
		return nil, fmt.Errorf("the upstream's answer has response code %d", m.Rcode)
	}

	a := &Answer{
		Rcode:             m.Rcode,
		Authoritative:     m.Authoritative,
		AuthenticatedData: m.AuthenticatedData,
		Truncated:         m.Truncated,
		Answers:           uint16(len(m.Answer)),
		Authority:         uint16(len(m.Ns)),
		Extra:             uint16(len(m.Extra)),
		wire:              wire,
		records:           headerLen + length + 4,
		received:          time.Now(),
		keep:              keep,
		keepTTL:           c.KeepTTL,
		positive:          m.Rcode == mdns.RcodeSuccess && resolves(m),
	}

	for at, next := a.records, 0; at < len(wire); at = next {
		next = dns.NextRecordOffset(wire, at)
		if next < 0 {
			return nil, fmt.Errorf("the upstream's answer ends early, at byte %d", at)
		}
		a.ttls = append(a.ttls, dns.TTLOffset(wire, at))
	}
	return a, nil
}

// usable reports whether the answer says if the name exists.
func (a *Answer) usable() bool { return conclusive(a.Rcode) }

func conclusive(rcode int) bool { return rcode == mdns.RcodeSuccess || rcode == mdns.RcodeNameError }

// fuller returns the answer with more records, or else the later one. The earlier one may be nil.
func fuller(earlier, later *Answer) *Answer {
	if earlier != nil && earlier.Answers > later.Answers {
		return earlier
	}
	return later
}

// Append appends the records with their remaining TTLs to a message that ends with the question.
func (a *Answer) Append(msg []byte) []byte {
	moved := len(msg) - a.records
	msg = append(msg, a.wire[a.records:]...)
	age := uint32(max(0, time.Since(a.received)) / time.Second)
	if a.keepTTL {
		age = 0
	}

	for _, at := range a.ttls {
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
	if err := m.Unpack(a.Append(append([]byte(nil), a.wire[:a.records]...))); err != nil {
		return nil, fmt.Errorf("read a cached answer: %w", err)
	}
	return m.Answer, nil
}
