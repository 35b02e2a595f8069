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

// answerFromUpstreams answers a query through a forward rule. It answers two kinds itself: ANY queries, and this
// server's own loop probes that an upstream has sent back.
func (r *responder) answerFromUpstreams(route *directive.Route, out, request []byte) []byte {
	q := &r.query
	switch {
	case q.qtype == dns.TypeANY: // RFC 8482
		return r.finishAndCountRcode(dns.AppendANY(out), flagRA, dns.RcodeSuccess, 1, 0, 0)
	case q.qtype == dns.TypeHINFO && r.server.forwarder.DetectLoop(q.name.Wire()):
		return r.finishWithoutRecords(out, flagRA, dns.RcodeNXDomain)
	}
	return r.forwardQuery(route, string(q.name.Wire()), out, request, buildForwardedReply)
}

// buildReplyFunc builds the reply to q from an upstream's answer. out holds the header and the question.
type buildReplyFunc func(q *query, out []byte, answer *forward.Answer) []byte

// forwardQuery resolves a wire name through a route. On a cache hit, it returns the reply. Otherwise the reply is sent
// when an upstream answers, and complete may run in another goroutine.
func (r *responder) forwardQuery(
	route *directive.Route, name string, out, request []byte, complete buildReplyFunc,
) []byte {
	upstreamQuery := forward.Query{
		Name:             name,
		Type:             r.query.qtype,
		DNSSECOK:         r.query.dnssecOK,
		CheckingDisabled: r.query.flags&flagCD != 0,
	}
	if cached := route.Pool.LookupCache(upstreamQuery); cached != nil {
		out = complete(&r.query, out, cached)
		r.counters.countRcode(r.metricsZone, replyRcode(out))
		r.server.logFailure(&r.query, r.client, cached)
		return out
	}

	pending := &pendingQuery{
		server:            r.server,
		query:             r.query,
		headerAndQuestion: bytes.Clone(request[:r.query.questionEnd]),
		counters:          r.counters,
		metricsZone:       r.metricsZone,
		receivedAt:        r.receivedAt,
		client:            r.client,
		buildReply:        complete,
		send:              r.deferObservedReply(),
	}
	client := forward.Client{Addr: r.client, TCP: r.overTCP, EDNS: r.query.hasEDNS, AD: r.query.flags&flagAD != 0}
	route.Pool.Resolve(upstreamQuery, client, pending.deliverAnswer)
	return out[:0]
}

// pendingQuery is a client's query that is waiting for an upstream. It holds a copy of all that is needed to reply,
// because the responder moves on to the next message.
type pendingQuery struct {
	server            *Server
	query             query
	client            netip.Addr
	headerAndQuestion []byte
	counters          *socketCounters
	metricsZone       int
	receivedAt        time.Time
	buildReply        buildReplyFunc
	send              func(reply []byte)
}

// deliverAnswer builds the reply from an upstream's answer, updates the metrics, and sends the reply to the client.
func (p *pendingQuery) deliverAnswer(answer *forward.Answer) {
	out := p.query.startReply(nil, p.headerAndQuestion)
	reply := p.buildReply(&p.query, out, answer)

	p.counters.countRcode(p.metricsZone, replyRcode(reply))
	p.counters.observeReply(p.metricsZone, len(reply), time.Since(p.receivedAt))
	p.server.logFailure(&p.query, p.client, answer)

	p.send(reply)
}

// buildForwardedReply is the buildReplyFunc that relays an upstream's answer, truncated to the size that the client
// accepts.
func buildForwardedReply(q *query, out []byte, answer *forward.Answer) []byte {
	flags := flagRA | truncationFlag(answer.Truncated)
	if answer.Authoritative {
		flags |= flagAA
	}
	clientWantsAD := q.dnssecOK || q.flags&flagAD != 0 // RFC 6840, 5.8
	if answer.AuthenticatedData && clientWantsAD {
		flags |= flagAD
	}

	start := len(out)
	out = answer.AppendRecords(out)
	if len(out) <= q.replyRoom() {
		return q.finishReply(out, flags, answer.Rcode, answer.Answers, answer.Authority, answer.Extra)
	}

	// The reply is too large, so keep only the whole records that fit.
	total := int(answer.Answers) + int(answer.Authority) + int(answer.Extra)
	body, kept := dns.TruncateRecords(out[start:], total, q.replyRoom()-start)
	out = out[:start+len(body)]

	// Count the kept records per section. Set the TC (truncated) flag only if answer or authority records were dropped.
	answers := min(answer.Answers, uint16(kept))
	authority := min(answer.Authority, uint16(kept)-answers)
	extra := min(answer.Extra, uint16(kept)-answers-authority)
	if answers < answer.Answers || authority < answer.Authority {
		flags |= flagTC
	}
	return q.finishReply(out, flags, answer.Rcode, answers, authority, extra)
}

// forwardExternalName resolves the target of an ExternalName Service through the upstreams, and adds its addresses to
// the reply. out already holds the CNAMEs that lead to the target.
func (r *responder) forwardExternalName(out, request []byte, answer dns.Answer) []byte {
	route := r.blocks.MatchRoute([]byte(answer.CNAMETarget))
	r.query.shuffleAddrs = r.block.ShufflesAddrs()

	// Decode the CNAMEs in out. Unpack reads their number from the header, so set it temporarily.
	cnames := new(mdns.Msg)
	binary.BigEndian.PutUint16(out[answerCountOffset:], answer.Answers)
	err := cnames.Unpack(out)
	binary.BigEndian.PutUint16(out[answerCountOffset:], 0)
	if route == nil || err != nil {
		// Return just the CNAMEs. The client may be able to resolve the target elsewhere.
		return r.finishAndCountRcode(out, flagAA, dns.RcodeSuccess, answer.Answers, 0, 0)
	}

	complete := func(q *query, out []byte, resolved *forward.Answer) []byte {
		records, err := resolved.Records()
		if err != nil || !isConclusiveRcode(resolved.Rcode) {
			records = nil // return just the CNAMEs, as CoreDNS does
		}

		flags := flagAA | flagRA | truncationFlag(resolved.Truncated)
		return q.writeRecords(out, flags, &directive.Reply{Answer: append(cnames.Answer, records...)})
	}
	return r.forwardQuery(route, answer.CNAMETarget, out[:r.query.questionEnd], request, complete)
}

func truncationFlag(truncated bool) uint16 {
	if truncated {
		return flagTC
	}
	return noFlags
}

// isConclusiveRcode reports whether a response code tells whether the name exists, unlike errors such as SERVFAIL.
func isConclusiveRcode(rcode int) bool {
	return rcode == dns.RcodeSuccess || rcode == dns.RcodeNXDomain
}

// replyRcode returns the response code in the header of a reply.
func replyRcode(reply []byte) int { return int(reply[flagsOffset+1] & rcodeMask) }

// replyHasAnswers reports whether a reply has records in its answer section.
func replyHasAnswers(reply []byte) bool {
	return binary.BigEndian.Uint16(reply[answerCountOffset:]) > 0
}
