package server

import (
	"net/netip"
	"time"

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
	question  directive.Query // q for the plugins; as a field, it needs no allocation
	turn      uint32
	zone      int // of the question: ownZone or otherZone
	set       *directive.Blocks
	block     *directive.Block     // of the client's question; a rewritten one stays in it
	observers []directive.Observer // that have not seen the reply yet
	aliases   int                  // CNAMEs that have led to the question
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
	r.set = r.s.settings.Load()
	r.block = r.set.Match(q.name.Wire())
	return r.run(r.block.Chain, out, b)
}

// run passes the question down a chain of plugins. out has the beginning of the reply.
func (r *responder) run(chain []directive.CompiledStep, out, b []byte) []byte {
	r.question = directive.Query{Name: &r.q.name, Type: r.q.qtype, Client: r.client}
	r.observers = r.observers[:0]
	reply := r.walk(chain, out, b)
	for _, observe := range r.observers {
		observe(r.s.log, &r.question, reply)
	}
	return reply
}

func (r *responder) walk(chain []directive.CompiledStep, out, b []byte) []byte {
	for i := range chain {
		switch action := chain[i].Handle(&r.question).(type) {
		case nil:
		case *directive.ClusterLookup:
			if reply, done := r.fromCluster(action, out, b); done {
				return reply
			}
		case directive.Observer:
			r.observers = append(r.observers, action)
		case *directive.QueryRewrite:
			return r.answerInstead(action, chain[i+1:], out, b)
		default:
			return r.outsideCluster(action, out, b)
		}
	}
	return r.outsideCluster(nil, out, b)
}

// postpone is later for a reply that the observers have to see.
func (r *responder) postpone() (send func(reply []byte)) {
	send = r.later()
	if len(r.observers) == 0 {
		return send
	}

	observers := r.observers
	log := r.s.log
	q := r.question
	sendNow := send
	r.observers = nil
	q.Name = new(r.q.name)
	return func(reply []byte) {
		for _, observe := range observers {
			observe(log, &q, reply)
		}
		sendNow(reply)
	}
}

// fromCluster answers from the table. done is false if the name is left to the next plugin.
func (r *responder) fromCluster(lookup *directive.ClusterLookup, out, b []byte) (reply []byte, done bool) {
	q, view := &r.q, r.s.cfg.Table.View()
	var a dns.Answer
	if q.qtype == dns.TypePTR {
		out, a = view.AppendPTR(out, &q.name, lookup.PrimaryDomain, q.room())
	} else {
		out, a = view.AppendAnswer(out, &q.name, q.qtype, q.room(), r.turn)
	}

	if a.NeedsUpstream || (a.Rcode == dns.RcodeNXDomain && lookup.Fallthrough.Contains(q.name.Wire())) {
		return nil, false
	}

	r.zone = ownZone
	r.count.question(ownZone, q)
	switch {
	case a.CNAMETarget == "":
		flags := r.recursion() | flagAA | truncation(a.Truncated)
		return r.finish(out, flags, int(a.Rcode), a.Answers, a.Authority, a.Extra), true
	case !a.TargetInCluster && r.set.OnlyForwards([]byte(a.CNAMETarget)):
		return r.chase(out, b, a), true
	}
	return r.followExternalName(out, b, a), true
}

// outsideCluster carries out the action that ends a chain. It is nil if no plugin has answered.
func (r *responder) outsideCluster(action directive.Action, out, b []byte) []byte {
	r.count.question(otherZone, &r.q)
	r.q.shuffle = r.block.Shuffles()
	switch action := action.(type) {
	case *directive.Route:
		return r.fromUpstreams(action, out, b)
	case *directive.Reply:
		return r.fromPlugin(action, out, b)
	case *directive.Denial:
		if action.Drop {
			return out[:0]
		}
		return r.finish(out, 0, action.Rcode, 0, 0, 0)
	}
	return r.finish(out, r.recursion(), r.block.FallbackRcode(), 0, 0, 0)
}

func (r *responder) fromPlugin(answer *directive.Reply, out, b []byte) []byte {
	if answer.Err != nil {
		r.s.log.Warn("dns: a plugin of the Corefile makes no valid record", "name", r.q.name.String(), "error", answer.Err)
	}
	r.block.LimitTTLs(&r.question, answer)
	if reply, ok := r.followTemplate(answer, out, b); ok {
		return reply
	}
	flags := uint16(flagAA)
	if answer.Recursive {
		flags |= r.recursion()
	}
	r.count.reply(otherZone, answer.Rcode)
	return r.q.write(out, flags, answer)
}

// finish completes a reply and counts it.
func (r *responder) finish(out []byte, flags uint16, rcode int, answers, authority, extra uint16) []byte {
	r.count.reply(r.zone, rcode)
	return r.q.finish(out, flags, rcode, answers, authority, extra)
}

// refuse is the reply to a client outside Config.AllowedClients.
func (r *responder) refuse(out, b []byte) []byte {
	r.zone = otherZone
	if !r.q.parse(b, maxUDP) {
		return out[:0]
	}
	r.s.refused.Add(1)
	return r.finish(r.q.start(out, b), 0, dns.RcodeRefused, 0, 0, 0)
}

// recursion is the flag that says whether the server answers for other zones too.
func (r *responder) recursion() uint16 {
	if len(r.set.Forward) == 0 {
		return 0
	}
	return flagRA
}
