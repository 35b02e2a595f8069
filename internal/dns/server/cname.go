package server

import (
	"bytes"
	"encoding/binary"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

// maxCNAMEChain ends CNAMEs that lead to each other.
const maxCNAMEChain = 8

// followCNAME asks the whole server about the target of a CNAME, as CoreDNS does, so that all directives apply to it.
// complete makes the reply from the answer, which is nil if there is none. It may run in another goroutine.
func (r *responder) followCNAME(target string, out, b []byte,
	complete func(q *query, out []byte, found *mdns.Msg) []byte) []byte {
	q := r.query
	head := bytes.Clone(b[:r.query.questionEnd])
	count := r.counters
	zone := r.zone
	finish := func(reply []byte) []byte {
		found := new(mdns.Msg)
		if found.Unpack(reply) != nil || (found.Rcode != dns.RcodeSuccess && found.Rcode != dns.RcodeNXDomain) {
			found = nil
		}
		reply = complete(&q, q.startReply(nil, head), found)
		if found != nil && found.Truncated {
			reply[2] |= flagTC >> 8
		}
		count.countRcode(zone, replyRcode(reply))
		return reply
	}
	if r.cnameDepth == maxCNAMEChain {
		return append(out[:0], finish(nil)...)
	}

	other := append(bytes.Clone(b[:headerLen]), target...)
	other = binary.BigEndian.AppendUint16(other, q.qtype)
	other = binary.BigEndian.AppendUint16(other, classIN)
	other = append(other, b[q.questionEnd:]...)
	waits := false
	inner := responder{
		server:     r.server,
		counters:   new(socketCounters),
		overTCP:    r.overTCP,
		client:     r.client,
		receivedAt: r.receivedAt,
		rotation:   r.rotation,
		cnameDepth: r.cnameDepth + 1,
		deferReply: func() func([]byte) {
			send := r.deferObservedReply()
			waits = true
			return func(reply []byte) { send(finish(reply)) }
		},
	}

	reply := inner.respond(nil, other, maxTCPSize)
	if waits {
		return out[:0]
	}
	return append(out[:0], finish(reply)...)
}

// followPluginCNAME adds the addresses of the target to a template's reply that ends with a CNAME. ok is false for other
// replies.
func (r *responder) followPluginCNAME(answer *directive.Reply, out, request []byte) (reply []byte, ok bool) {
	if len(answer.Answer) == 0 || (r.query.qtype != dns.TypeA && r.query.qtype != dns.TypeAAAA) {
		return nil, false
	}

	alias, ok := answer.Answer[len(answer.Answer)-1].(*mdns.CNAME)
	if !ok {
		return nil, false
	}

	target, ok := dns.ParseName(alias.Target)
	if !ok {
		return nil, false
	}

	return r.followCNAME(target, out, request, func(q *query, out []byte, resolved *mdns.Msg) []byte {
		if resolved != nil {
			answer.Answer = append(answer.Answer, resolved.Answer...)
		}
		return q.writeRecords(out, flagAA, answer)
	}), true
}

// followExternalName is chase for a target to which other directives than forward may apply.
func (r *responder) followExternalName(out, request []byte, answer dns.Answer) []byte {
	cnames := new(mdns.Msg)
	flags := r.recursionFlag() | flagAA
	binary.BigEndian.PutUint16(out[6:], answer.Answers)
	if err := cnames.Unpack(out); err != nil {
		return r.finishAndCount(out, flags, dns.RcodeSuccess, answer.Answers, 0, 0)
	}
	return r.followCNAME(answer.CNAMETarget, out, request, func(q *query, out []byte, resolved *mdns.Msg) []byte {
		if resolved != nil {
			cnames.Answer = append(cnames.Answer, resolved.Answer...)
		}
		return q.writeRecords(out, flags, &directive.Reply{Answer: cnames.Answer})
	})
}
