package server

import (
	"bytes"
	"encoding/binary"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

// answerRewritten passes a rewritten query through the rest of the plugin chain. It converts the reply back, so that it
// matches the client's original question.
func (r *responder) answerRewritten(
	rewrite *directive.QueryRewrite, chain []directive.CompiledStep, out, request []byte,
) []byte {
	if r.server.failedNames.MayConcern(&r.query.name) {
		r.observeSearchStep()
	}

	// Encode the rewritten name. It derives from the client's name and may contain escapes, which dns.ParseName does not
	// support. Also decode the original question, which the reply must repeat.
	name := make([]byte, 255)
	original := new(mdns.Msg)
	nameLen, err := mdns.PackDomainName(mdns.Fqdn(rewrite.Name), name, 0, nil, false)
	if err == nil {
		err = original.Unpack(out)
	}
	if err != nil {
		return r.answerExternal(&directive.Denial{Rcode: dns.RcodeServFail}, out, request)
	}

	// Repeat the client's request with the new name and type.
	rewritten := append(bytes.Clone(request[:headerLen]), name[:nameLen]...)
	rewritten = binary.BigEndian.AppendUint16(rewritten, rewrite.Type)
	rewritten = binary.BigEndian.AppendUint16(rewritten, classIN)
	rewritten = append(rewritten, request[r.query.questionEnd:]...)

	// A second responder runs the remaining plugins for the rewritten query. Its deferReply restores the client's original
	// question in a reply that arrives later.
	limit := r.query.maxReplyLen
	inner := responder{
		server:       r.server,
		counters:     r.counters,
		client:       r.client,
		receivedAt:   r.receivedAt,
		addrRotation: r.addrRotation,
		blocks:       r.blocks,
		overTCP:      r.overTCP,
		metricsZone:  externalZone,
		block:        r.block,
		cnameDepth:   r.cnameDepth,
		deferReply: func() func([]byte) {
			send := r.deferObservedReply()
			return func(reply []byte) { send(restoreReply(reply, rewrite, original, limit)) }
		},
	}

	// parse expects the transport's maximum size, not the smaller size that a UDP client may have asked for.
	inner.query.parse(rewritten, max(limit, maxUDPSize))
	if inner.query.rejectRcode != 0 { // rewritten to an unsupported type, such as AXFR
		return r.answerExternal(&directive.Denial{Rcode: inner.query.rejectRcode}, out, request)
	}

	innerOut := inner.query.startReply(nil, rewritten)
	reply := inner.runChain(chain, innerOut, rewritten)
	r.metricsZone = inner.metricsZone
	if len(reply) == 0 { // dropped, or sent later
		return out[:0]
	}
	return append(out[:0], restoreReply(reply, rewrite, original, limit)...)
}

// restoreReply converts the reply to a rewritten query into a reply to the original query, of at most limit bytes. If
// that fails, it returns the reply unchanged.
func restoreReply(reply []byte, rewrite *directive.QueryRewrite, original *mdns.Msg, limit int) []byte {
	msg := new(mdns.Msg)
	if err := msg.Unpack(reply); err != nil || len(msg.Question) != 1 {
		return reply
	}
	rewrite.RestoreReply(msg, original.Question[0])

	msg.Compress = true
	msg.Truncate(limit)
	if msg.Len() > limit { // still too large, so drop the answer and authority sections
		msg.Answer = nil
		msg.Ns = nil
		msg.Truncated = true
	}

	restored, err := msg.Pack()
	if err != nil {
		return reply
	}
	return restored
}
