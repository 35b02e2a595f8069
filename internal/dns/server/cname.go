package server

import (
	"bytes"
	"encoding/binary"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

// maxCNAMEChain limits how many CNAMEs are followed, so that loops end.
const maxCNAMEChain = 8

// followCNAME resolves the target of a CNAME as a new query, so that all Corefile directives apply to it, as in
// CoreDNS.
//
// It then calls complete to build the client's reply, possibly later and in another goroutine. resolved is nil if the
// target could not be resolved.
func (r *responder) followCNAME(
	target string, out, request []byte, complete func(q *query, out []byte, resolved *mdns.Msg) []byte,
) []byte {
	// Copy the state that buildReply needs, because r and request are reused for the next message.
	q := r.query
	requestHead := bytes.Clone(request[:q.questionEnd])
	counters := r.counters
	zone := r.metricsZone

	// buildReply builds the client's reply from the reply to the query for the CNAME's target.
	buildReply := func(targetReply []byte) []byte {
		resolved := new(mdns.Msg)
		if err := resolved.Unpack(targetReply); err != nil || !isConclusiveRcode(resolved.Rcode) {
			resolved = nil
		}

		reply := complete(&q, q.startReply(nil, requestHead), resolved)
		if resolved != nil && resolved.Truncated {
			reply[flagsOffset] |= flagTC >> 8 // TC is in the first of the two flag bytes
		}
		counters.countRcode(zone, replyRcode(reply))
		return reply
	}
	if r.cnameDepth == maxCNAMEChain {
		return append(out[:0], buildReply(nil)...)
	}

	// Repeat the client's request with the target as its name.
	targetRequest := append(bytes.Clone(request[:headerLen]), target...)
	targetRequest = binary.BigEndian.AppendUint16(targetRequest, q.qtype)
	targetRequest = binary.BigEndian.AppendUint16(targetRequest, classIN)
	targetRequest = append(targetRequest, request[q.questionEnd:]...)

	// A second responder answers the query for the target. If it has to wait for an upstream, the client's reply is
	// deferred too.
	deferred := false
	inner := responder{
		server:       r.server,
		counters:     new(socketCounters), // internal queries do not appear in metrics
		overTCP:      r.overTCP,
		client:       r.client,
		receivedAt:   r.receivedAt,
		addrRotation: r.addrRotation,
		cnameDepth:   r.cnameDepth + 1,
		deferReply: func() func([]byte) {
			send := r.deferObservedReply()
			deferred = true
			return func(targetReply []byte) { send(buildReply(targetReply)) }
		},
	}

	targetReply := inner.respond(nil, targetRequest, maxTCPSize)
	if deferred {
		return out[:0]
	}
	return append(out[:0], buildReply(targetReply)...)
}

// followPluginCNAME handles an A or AAAA query that a plugin such as template answers with a CNAME. It adds the
// addresses of the target to the reply. ok is false if the answer does not end in a CNAME.
func (r *responder) followPluginCNAME(answer *directive.Reply, out, request []byte) (reply []byte, ok bool) {
	isAddrQuery := r.query.qtype == dns.TypeA || r.query.qtype == dns.TypeAAAA
	if len(answer.Answer) == 0 || !isAddrQuery {
		return nil, false
	}

	cname, ok := answer.Answer[len(answer.Answer)-1].(*mdns.CNAME)
	if !ok {
		return nil, false
	}
	target, ok := dns.ParseName(cname.Target)
	if !ok {
		return nil, false
	}

	complete := func(q *query, out []byte, resolved *mdns.Msg) []byte {
		if resolved != nil {
			answer.Answer = append(answer.Answer, resolved.Answer...)
		}
		return q.writeRecords(out, flagAA, answer)
	}
	return r.followCNAME(target, out, request, complete), true
}

// followExternalName resolves the target of an ExternalName Service, and adds its addresses to the CNAMEs in out. The
// target passes through all plugins, whereas forwardExternalName sends it straight to the upstreams.
func (r *responder) followExternalName(out, request []byte, answer dns.Answer) []byte {
	flags := r.recursionFlag() | flagAA

	// Decode the CNAMEs that out already holds. Unpack needs their count in the header.
	cnames := new(mdns.Msg)
	binary.BigEndian.PutUint16(out[answerCountOffset:], answer.Answers)
	if err := cnames.Unpack(out); err != nil {
		return r.finishAndCountRcode(out, flags, dns.RcodeSuccess, answer.Answers, 0, 0)
	}

	complete := func(q *query, out []byte, resolved *mdns.Msg) []byte {
		if resolved != nil {
			cnames.Answer = append(cnames.Answer, resolved.Answer...)
		}
		return q.writeRecords(out, flags, &directive.Reply{Answer: cnames.Answer})
	}
	return r.followCNAME(answer.CNAMETarget, out, request, complete)
}
