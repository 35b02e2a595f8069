package server

import (
	"bytes"
	"encoding/binary"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

// answerInstead answers a rewritten question. The reply has the name and type of b's question.
func (r *responder) answerInstead(
	instead *directive.QueryRewrite, rest []directive.CompiledStep, out, b []byte,
) []byte {
	wire := make([]byte, 255)
	asked := new(mdns.Msg)
	n, err := mdns.PackDomainName(mdns.Fqdn(instead.Name), wire, 0, nil, false) // the client's name may have escapes
	if err != nil || asked.Unpack(out) != nil {
		return r.outsideCluster(&directive.Denial{Rcode: dns.RcodeServFail}, out, b)
	}

	other := append(bytes.Clone(b[:headerLen]), wire[:n]...)
	other = binary.BigEndian.AppendUint16(other, instead.Type)
	other = binary.BigEndian.AppendUint16(other, classIN)
	other = append(other, b[r.q.end:]...)

	limit := r.q.limit
	restore := func(reply []byte) []byte {
		m := new(mdns.Msg)
		if m.Unpack(reply) != nil || len(m.Question) != 1 {
			return reply
		}

		instead.RestoreReply(m, asked.Question[0])
		m.Compress = true
		m.Truncate(limit)
		if m.Len() > limit {
			m.Answer = nil
			m.Ns = nil
			m.Truncated = true
		}

		restored, err := m.Pack()
		if err != nil {
			return reply
		}
		return restored
	}

	inner := responder{
		s:       r.s,
		count:   r.count,
		client:  r.client,
		began:   r.began,
		turn:    r.turn,
		set:     r.set,
		tcp:     r.tcp,
		block:   r.block,
		aliases: r.aliases,
		later: func() func([]byte) {
			send := r.postpone()
			return func(reply []byte) { send(restore(reply)) }
		},
	}

	inner.q.parse(other, max(limit, maxUDP))
	if inner.q.rcode != 0 { // a type such as AXFR
		return r.outsideCluster(&directive.Denial{Rcode: inner.q.rcode}, out, b)
	}

	inner.zone = otherZone
	reply := inner.run(rest, inner.q.start(nil, other), other)
	r.zone = inner.zone
	if len(reply) == 0 {
		return out[:0]
	}
	return append(out[:0], restore(reply)...)
}
