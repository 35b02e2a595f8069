package server

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
	"minato/internal/dns/forward"
)

// fromUpstreams answers a question about another zone.
func (r *responder) fromUpstreams(route *directive.Route, out, b []byte) []byte {
	q := &r.q
	switch {
	case q.qtype == dns.TypeANY: // RFC 8482
		return r.finish(dns.AppendANY(out), flagRA, dns.RcodeSuccess, 1, 0, 0)
	case q.qtype == dns.TypeHINFO && r.s.forward.DetectLoop(q.name.Wire()):
		return r.finish(out, flagRA, dns.RcodeNXDomain, 0, 0, 0)
	}
	return r.lookUp(route, string(q.name.Wire()), out, b, forwarded)
}

// lookUp answers from the cache, or later with the answer of an upstream. complete makes the reply from this answer. It
// may run in another goroutine.
func (r *responder) lookUp(route *directive.Route, name string, out, b []byte,
	complete func(q *query, out []byte, a *forward.Answer) []byte) []byte {
	question := forward.Query{Name: name, Type: r.q.qtype, DNSSEC: r.q.do, CheckingDisabled: r.q.flags&flagCD != 0}
	if a := route.Pool.LookupCache(question); a != nil {
		out = complete(&r.q, out, a)
		r.count.reply(r.zone, rcode(out))
		r.s.logFailure(&r.q, r.client, a)
		return out
	}

	p := &pending{
		s:        r.s,
		q:        r.q,
		head:     bytes.Clone(b[:r.q.end]),
		count:    r.count,
		zone:     r.zone,
		began:    r.began,
		client:   r.client,
		complete: complete,
		send:     r.postpone(),
	}

	client := forward.Client{Addr: r.client, TCP: r.tcp, EDNS: r.q.edns, AD: r.q.flags&flagAD != 0}
	route.Pool.Resolve(question, client, p.deliver)
	return out[:0]
}

// pending is a client's question that waits for an upstream.
type pending struct {
	s        *Server
	q        query
	client   netip.Addr
	head     []byte // its header and question
	count    *counters
	zone     int
	began    time.Time
	complete func(q *query, out []byte, a *forward.Answer) []byte
	send     func(reply []byte)
}

func (p *pending) deliver(a *forward.Answer) {
	reply := p.complete(&p.q, p.q.start(nil, p.head), a)
	p.count.reply(p.zone, rcode(reply))
	p.count.sent(p.zone, len(reply), time.Since(p.began))
	p.s.logFailure(&p.q, p.client, a)
	p.send(reply)
}

// forwarded completes a reply with an upstream's answer.
func forwarded(q *query, out []byte, a *forward.Answer) []byte {
	flags := flagRA | truncation(a.Truncated)
	if a.Authoritative {
		flags |= flagAA
	}
	if a.AuthenticatedData && (q.do || q.flags&flagAD != 0) { // RFC 6840, 5.8
		flags |= flagAD
	}

	start := len(out)
	out = a.Append(out)
	counts := [3]uint16{a.Answers, a.Authority, a.Extra}
	if len(out) > q.room() {
		total := int(a.Answers) + int(a.Authority) + int(a.Extra)
		body, left := dns.TruncateRecords(out[start:], total, q.room()-start)
		out = out[:start+len(body)]
		for i := range counts {
			counts[i] = min(counts[i], uint16(left))
			left -= int(counts[i])
		}
		if counts[0] < a.Answers || counts[1] < a.Authority {
			flags |= flagTC
		}
	}
	return q.finish(out, flags, a.Rcode, counts[0], counts[1], counts[2])
}

// chase looks up the target of an ExternalName, and adds its addresses to the answer. out has the CNAMEs that lead to
// the target.
func (r *responder) chase(out, b []byte, a dns.Answer) []byte {
	route := r.set.MatchRoute([]byte(a.CNAMETarget))
	r.q.shuffle = r.block.Shuffles()
	aliases := new(mdns.Msg)
	binary.BigEndian.PutUint16(out[6:], a.Answers)
	err := aliases.Unpack(out)
	binary.BigEndian.PutUint16(out[6:], 0)
	if route == nil || err != nil { // the CNAME alone: the client may know where to ask
		return r.finish(out, flagAA, dns.RcodeSuccess, a.Answers, 0, 0)
	}

	complete := func(q *query, out []byte, a *forward.Answer) []byte {
		found, err := a.Records()
		if err != nil || (a.Rcode != dns.RcodeSuccess && a.Rcode != dns.RcodeNXDomain) {
			found = nil // the CNAME alone, as with CoreDNS
		}
		return q.write(out, flagAA|flagRA|truncation(a.Truncated), &directive.Reply{Answer: append(aliases.Answer, found...)})
	}
	return r.lookUp(route, a.CNAMETarget, out[:r.q.end], b, complete)
}

func truncation(partial bool) uint16 {
	if partial {
		return flagTC
	}
	return 0
}

func rcode(reply []byte) int { return int(reply[3] & 15) }
