package server

import (
	"net/netip"
	"time"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

// responder answers messages one after the other. Each belongs to one goroutine.
type responder struct {
	s     *Server
	count *counters
	tcp   bool

	// These belong to the present message, and are set by the caller of respond.
	client netip.Addr
	began  time.Time // when the message was read
	// later returns a function that sends the reply after respond has returned. It must be called once.
	later func() (send func(reply []byte))

	q         query
	turn      uint32
	zone      int              // of the question: ownZone or otherZone
	rewritten bool             // the question is not the client's, but a rewritten one
	block     *directive.Block // of the client's question; a rewritten one stays in it
	aliases   int              // CNAMEs that have led to the question
}

// respond writes the reply to message b into out and returns it. The reply is empty if b gets no answer, or if it comes
// later. limit is maxUDP or maxTCP.
func (r *responder) respond(out, b []byte, limit int) []byte {
	q := &r.q
	r.zone = otherZone
	if !q.parse(b, limit) {
		return out[:0]
	}
	out = q.start(out, b)
	if q.rcode != 0 {
		r.count.question(otherZone, q)
		return r.finish(out, 0, q.rcode, 0, 0, 0)
	}
	if r.s.authority != nil {
		return r.fromAuthority(out)
	}
	r.turn++
	set := r.s.settings.Load()
	if !r.rewritten {
		r.block = set.Of(q.name.Wire())
	}
	if set.OwnNames() {
		if reply, done := r.directives(set, out, b); done {
			return reply
		}
	}
	view := r.s.cfg.Table.View()
	a := dns.Answer{Foreign: true}
	switch {
	case !r.block.InCluster(q.name.Wire()):
	case q.qtype == dns.TypePTR:
		out, a = view.AppendPTR(out, &q.name, r.block.Primary(), q.room())
	default:
		out, a = view.Append(out, &q.name, q.qtype, q.room(), r.turn)
	}
	if a.Foreign || a.Rcode == dns.RcodeNXDomain && r.block.FallsThrough(q.name.Wire()) {
		out = out[:q.end]
		r.count.question(otherZone, q)
		return r.outside(set, out, b)
	}
	r.zone = ownZone
	r.count.question(ownZone, q)
	if a.Chase != "" && (a.Inside || set.OwnNames() || set.IsMachine([]byte(a.Chase))) {
		return r.followExternalName(set, out, b, a)
	}
	if a.Chase != "" {
		return r.chase(set, out, b, a)
	}
	flags := recursion(set) | flagAA | truncation(a.Truncated)
	return r.finish(out, flags, int(a.Rcode), a.Answers, a.Authority, a.Extra)
}

// finish completes a reply and counts it.
func (r *responder) finish(out []byte, flags uint16, rcode int, answers, authority, extra uint16) []byte {
	r.count.reply(r.zone, rcode)
	return r.q.finish(out, flags, rcode, answers, authority, extra)
}

// refuse is the reply to a client outside Config.Clients.
func (r *responder) refuse(out, b []byte) []byte {
	r.zone = otherZone
	if !r.q.parse(b, maxUDP) {
		return out[:0]
	}
	r.s.refused.Add(1)
	return r.finish(r.q.start(out, b), 0, dns.RcodeRefused, 0, 0, 0)
}

// recursion is the flag that says whether the server answers for other zones too.
func recursion(set *directive.Blocks) uint16 {
	if len(set.Forward) == 0 {
		return 0
	}
	return flagRA
}

// directives applies the optional parts of a Corefile: it logs questions, rewrites them, applies ACLs, and answers from
// templates and hosts. done is false if the name must be looked up elsewhere.
func (r *responder) directives(set *directive.Blocks, out, b []byte) (reply []byte, done bool) {
	question := directive.Question{Name: &r.q.name, Type: r.q.qtype, Client: r.client}
	block := r.block
	if set.LogQuestions || block.Logs() {
		r.s.log.Info("dns: question", "name", r.q.name.String(), "type", mdns.Type(r.q.qtype).String(), "client", r.client)
	}
	if !r.rewritten {
		if instead := block.Rewrite(question); instead != nil {
			return r.answerInstead(instead, out, b), true
		}
	}
	verdict := block.Verdict(question)
	if verdict != directive.Allow {
		r.count.question(otherZone, &r.q)
	}
	switch verdict {
	case directive.Refuse:
		return r.finish(out, 0, dns.RcodeRefused, 0, 0, 0), true
	case directive.Filter:
		return r.finish(out, 0, dns.RcodeSuccess, 0, 0, 0), true
	case directive.Drop:
		return out[:0], true
	}
	answer, err := block.Answer(question)
	if err != nil {
		r.s.log.Warn("dns: a template of the Corefile makes no valid record", "name", r.q.name.String(), "error", err)
	}
	if answer == nil {
		return nil, false
	}
	r.count.question(otherZone, &r.q)
	block.LimitTTLs(question, answer)
	if reply, ok := r.followTemplate(answer, out, b); ok {
		return reply, true
	}
	r.count.reply(otherZone, answer.Rcode)
	r.q.shuffle = block.Shuffles()
	return r.q.write(out, flagAA, answer), true
}
