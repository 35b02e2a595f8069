package server

import (
	"bytes"
	"encoding/binary"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

// maxAliases ends CNAMEs that lead to each other.
const maxAliases = 8

// follow asks the whole server about the target of a CNAME, as CoreDNS does, so that all directives apply to it.
// complete makes the reply from the answer, which is nil if there is none. It may run in another goroutine.
func (r *responder) follow(target string, out, b []byte,
	complete func(q *query, out []byte, found *mdns.Msg) []byte) []byte {
	q := r.q
	head := bytes.Clone(b[:r.q.end])
	count := r.count
	zone := r.zone
	finish := func(reply []byte) []byte {
		found := new(mdns.Msg)
		if found.Unpack(reply) != nil || (found.Rcode != dns.RcodeSuccess && found.Rcode != dns.RcodeNXDomain) {
			found = nil
		}
		reply = complete(&q, q.start(nil, head), found)
		if found != nil && found.Truncated {
			reply[2] |= flagTC >> 8
		}
		count.reply(zone, rcode(reply))
		return reply
	}
	if r.aliases == maxAliases {
		return append(out[:0], finish(nil)...)
	}

	other := append(bytes.Clone(b[:headerLen]), target...)
	other = binary.BigEndian.AppendUint16(other, q.qtype)
	other = binary.BigEndian.AppendUint16(other, classIN)
	other = append(other, b[q.end:]...)
	waits := false
	inner := responder{
		s:       r.s,
		count:   new(counters),
		tcp:     r.tcp,
		client:  r.client,
		began:   r.began,
		turn:    r.turn,
		aliases: r.aliases + 1,
		later: func() func([]byte) {
			send := r.postpone()
			waits = true
			return func(reply []byte) { send(finish(reply)) }
		},
	}

	reply := inner.respond(nil, other, maxTCP)
	if waits {
		return out[:0]
	}
	return append(out[:0], finish(reply)...)
}

// followTemplate adds the addresses of the target to a template's reply that ends with a CNAME. ok is false for other
// replies.
func (r *responder) followTemplate(answer *directive.Reply, out, b []byte) (reply []byte, ok bool) {
	if len(answer.Answer) == 0 || (r.q.qtype != dns.TypeA && r.q.qtype != dns.TypeAAAA) {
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

	return r.follow(target, out, b, func(q *query, out []byte, found *mdns.Msg) []byte {
		if found != nil {
			answer.Answer = append(answer.Answer, found.Answer...)
		}
		return q.write(out, flagAA, answer)
	}), true
}

// followExternalName is chase for a target to which other directives than forward may apply.
func (r *responder) followExternalName(out, b []byte, a dns.Answer) []byte {
	aliases := new(mdns.Msg)
	flags := r.recursion() | flagAA
	binary.BigEndian.PutUint16(out[6:], a.Answers)
	if err := aliases.Unpack(out); err != nil {
		return r.finish(out, flags, dns.RcodeSuccess, a.Answers, 0, 0)
	}
	return r.follow(a.CNAMETarget, out, b, func(q *query, out []byte, found *mdns.Msg) []byte {
		if found != nil {
			aliases.Answer = append(aliases.Answer, found.Answer...)
		}
		return q.write(out, flags, &directive.Reply{Answer: aliases.Answer})
	})
}
