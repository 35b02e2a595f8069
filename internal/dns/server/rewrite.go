package server

import (
	"bytes"
	"encoding/binary"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

// answerRewritten answers a rewritten question. The reply has the name and type of b's question.
func (r *responder) answerRewritten(
	instead *directive.QueryRewrite, rest []directive.CompiledStep, out, b []byte,
) []byte {
	wire := make([]byte, 255)
	asked := new(mdns.Msg)
	n, err := mdns.PackDomainName(mdns.Fqdn(instead.Name), wire, 0, nil, false) // the client's name may have escapes
	if err != nil || asked.Unpack(out) != nil {
		return r.answerExternal(&directive.Denial{Rcode: dns.RcodeServFail}, out, b)
	}

	other := append(bytes.Clone(b[:headerLen]), wire[:n]...)
	other = binary.BigEndian.AppendUint16(other, instead.Type)
	other = binary.BigEndian.AppendUint16(other, classIN)
	other = append(other, b[r.query.questionEnd:]...)

	limit := r.query.maxReplyLen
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
		server:     r.server,
		counters:   r.counters,
		client:     r.client,
		receivedAt: r.receivedAt,
		rotation:   r.rotation,
		blocks:     r.blocks,
		overTCP:    r.overTCP,
		block:      r.block,
		cnameDepth: r.cnameDepth,
		deferReply: func() func([]byte) {
			send := r.deferObservedReply()
			return func(reply []byte) { send(restore(reply)) }
		},
	}

	inner.query.parse(other, max(limit, maxUDPSize))
	if inner.query.rcode != 0 { // a type such as AXFR
		return r.answerExternal(&directive.Denial{Rcode: inner.query.rcode}, out, b)
	}

	inner.zone = externalZone
	reply := inner.runChain(rest, inner.query.startReply(nil, other), other)
	r.zone = inner.zone
	if len(reply) == 0 {
		return out[:0]
	}
	return append(out[:0], restore(reply)...)
}
