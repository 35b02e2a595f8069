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

// answerFromUpstreams answers a question about another zone.
func (r *responder) answerFromUpstreams(route *directive.Route, out, request []byte) []byte {
	q := &r.query
	switch {
	case q.qtype == dns.TypeANY: // RFC 8482
		return r.finishAndCount(dns.AppendANY(out), flagRA, dns.RcodeSuccess, 1, 0, 0)
	case q.qtype == dns.TypeHINFO && r.server.forwarder.DetectLoop(q.name.Wire()):
		return r.finishAndCount(out, flagRA, dns.RcodeNXDomain, 0, 0, 0)
	}
	return r.forwardQuery(route, string(q.name.Wire()), out, request, completeForwardedReply)
}

// forwardQuery answers from the cache, or later with the answer of an upstream. complete makes the reply from this answer. It
// may run in another goroutine.
func (r *responder) forwardQuery(route *directive.Route, name string, out, request []byte,
	complete func(q *query, out []byte, a *forward.Answer) []byte) []byte {
	question := forward.Query{Name: name, Type: r.query.qtype, DNSSEC: r.query.dnssecOK, CheckingDisabled: r.query.flags&flagCD != 0}
	if a := route.Pool.LookupCache(question); a != nil {
		out = complete(&r.query, out, a)
		r.counters.countRcode(r.zone, replyRcode(out))
		r.server.logFailure(&r.query, r.client, a)
		return out
	}

	p := &pendingQuery{
		server:     r.server,
		query:      r.query,
		head:       bytes.Clone(request[:r.query.questionEnd]),
		counters:   r.counters,
		zone:       r.zone,
		receivedAt: r.receivedAt,
		client:     r.client,
		complete:   complete,
		send:       r.deferObservedReply(),
	}

	client := forward.Client{Addr: r.client, TCP: r.overTCP, EDNS: r.query.edns, AD: r.query.flags&flagAD != 0}
	route.Pool.Resolve(question, client, p.deliverAnswer)
	return out[:0]
}

// pendingQuery is a client's question that waits for an upstream.
type pendingQuery struct {
	server     *Server
	query      query
	client     netip.Addr
	head       []byte // its header and question
	counters   *socketCounters
	zone       int
	receivedAt time.Time
	complete   func(q *query, out []byte, a *forward.Answer) []byte
	send       func(reply []byte)
}

func (p *pendingQuery) deliverAnswer(answer *forward.Answer) {
	reply := p.complete(&p.query, p.query.startReply(nil, p.head), answer)
	p.counters.countRcode(p.zone, replyRcode(reply))
	p.counters.observeReply(p.zone, len(reply), time.Since(p.receivedAt))
	p.server.logFailure(&p.query, p.client, answer)
	p.send(reply)
}

// completeForwardedReply completes a reply with an upstream's answer.
func completeForwardedReply(q *query, out []byte, answer *forward.Answer) []byte {
	flags := flagRA | truncationFlag(answer.Truncated)
	if answer.Authoritative {
		flags |= flagAA
	}
	if answer.AuthenticatedData && (q.dnssecOK || q.flags&flagAD != 0) { // RFC 6840, 5.8
		flags |= flagAD
	}

	start := len(out)
	out = answer.Append(out)
	counts := [3]uint16{answer.Answers, answer.Authority, answer.Extra}
	if len(out) > q.replyRoom() {
		total := int(answer.Answers) + int(answer.Authority) + int(answer.Extra)
		body, kept := dns.TruncateRecords(out[start:], total, q.replyRoom()-start)
		out = out[:start+len(body)]
		for i := range counts {
			counts[i] = min(counts[i], uint16(kept))
			kept -= int(counts[i])
		}
		if counts[0] < answer.Answers || counts[1] < answer.Authority {
			flags |= flagTC
		}
	}
	return q.finishReply(out, flags, answer.Rcode, counts[0], counts[1], counts[2])
}

// forwardExternalName looks up the target of an ExternalName, and adds its addresses to the answer. out has the CNAMEs that lead to
// the target.
func (r *responder) forwardExternalName(out, b []byte, a dns.Answer) []byte {
	route := r.blocks.MatchRoute([]byte(a.CNAMETarget))
	r.query.shuffle = r.block.Shuffles()
	aliases := new(mdns.Msg)
	binary.BigEndian.PutUint16(out[6:], a.Answers)
	err := aliases.Unpack(out)
	binary.BigEndian.PutUint16(out[6:], 0)
	if route == nil || err != nil { // the CNAME alone: the client may know where to ask
		return r.finishAndCount(out, flagAA, dns.RcodeSuccess, a.Answers, 0, 0)
	}

	complete := func(q *query, out []byte, a *forward.Answer) []byte {
		found, err := a.Records()
		if err != nil || (a.Rcode != dns.RcodeSuccess && a.Rcode != dns.RcodeNXDomain) {
			found = nil // the CNAME alone, as with CoreDNS
		}
		return q.writeRecords(out, flagAA|flagRA|truncationFlag(a.Truncated), &directive.Reply{Answer: append(aliases.Answer, found...)})
	}
	return r.forwardQuery(route, a.CNAMETarget, out[:r.query.questionEnd], b, complete)
}

func truncationFlag(truncated bool) uint16 {
	if truncated {
		return flagTC
	}
	return 0
}

func replyRcode(reply []byte) int { return int(reply[3] & 15) }
