package server

import (
	"net/netip"
	"time"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

// responder answers messages one after the other. Each belongs to one goroutine.
type responder struct {
	server   *Server
	counters *socketCounters
	overTCP  bool

	// These belong to the present message, and are set by the caller of respond.
	client     netip.Addr
	receivedAt time.Time // when the message was read
	// deferReply returns a function that sends the reply after respond has returned. It must be called once.
	deferReply func() (send func(reply []byte))

	query       query
	pluginQuery directive.Query // q for the plugins; as a field, it needs no allocation
	rotation    uint32
	zone        int // of the question: clusterZone or externalZone
	blocks      *directive.Blocks
	block       *directive.Block     // of the client's question; a rewritten one stays in it
	observers   []directive.Observer // that have not seen the reply yet
	cnameDepth  int                  // CNAMEs that have led to the question
}

// respond writes the reply to message b into out and returns it. The reply is empty if b gets no answer, or if it comes
// later. limit is maxUDPSize or maxTCPSize.
func (r *responder) respond(out, request []byte, limit int) []byte {
	q := &r.query
	r.zone = externalZone
	if !q.parse(request, limit) {
		return out[:0]
	}

	out = q.startReply(out, request)
	if q.rcode != 0 {
		r.counters.countQuery(externalZone, q)
		return r.finishAndCount(out, 0, q.rcode, 0, 0, 0)
	}
	if r.server.authority != nil {
		return r.answerFromAuthority(out)
	}

	r.rotation++
	r.blocks = r.server.settings.Load()
	r.block = r.blocks.Match(q.name.Wire())
	return r.runChain(r.block.Chain, out, request)
}

// runChain passes the question down a chain of plugins. out has the beginning of the reply.
func (r *responder) runChain(chain []directive.CompiledStep, out, request []byte) []byte {
	r.pluginQuery = directive.Query{Name: &r.query.name, Type: r.query.qtype, Client: r.client}
	r.observers = r.observers[:0]
	reply := r.walkChain(chain, out, request)
	for _, observe := range r.observers {
		observe(r.server.log, &r.pluginQuery, reply)
	}
	return reply
}

func (r *responder) walkChain(chain []directive.CompiledStep, out, request []byte) []byte {
	for i := range chain {
		switch action := chain[i].Handle(&r.pluginQuery).(type) {
		case nil:
		case *directive.ClusterLookup:
			if reply, done := r.answerFromCluster(action, out, request); done {
				return reply
			}
		case directive.Observer:
			r.observers = append(r.observers, action)
		case *directive.QueryRewrite:
			return r.answerRewritten(action, chain[i+1:], out, request)
		default:
			return r.answerExternal(action, out, request)
		}
	}
	return r.answerExternal(nil, out, request)
}

// deferObservedReply is later for a reply that the observers have to see.
func (r *responder) deferObservedReply() (send func(reply []byte)) {
	send = r.deferReply()
	if len(r.observers) == 0 {
		return send
	}

	observers := r.observers
	log := r.server.log
	q := r.pluginQuery
	sendNow := send
	r.observers = nil
	q.Name = new(r.query.name)
	return func(reply []byte) {
		for _, observe := range observers {
			observe(log, &q, reply)
		}
		sendNow(reply)
	}
}

// answerFromCluster answers from the table. done is false if the name is left to the next plugin.
func (r *responder) answerFromCluster(lookup *directive.ClusterLookup, out, request []byte) (reply []byte, done bool) {
	q, view := &r.query, r.server.cfg.Table.View()
	var answer dns.Answer
	if q.qtype == dns.TypePTR {
		out, answer = view.AppendPTR(out, &q.name, lookup.PrimaryDomain, q.replyRoom())
	} else {
		out, answer = view.AppendAnswer(out, &q.name, q.qtype, q.replyRoom(), r.rotation)
	}

	if answer.NeedsUpstream || (answer.Rcode == dns.RcodeNXDomain && lookup.Fallthrough.Contains(q.name.Wire())) {
		return nil, false
	}

	r.zone = clusterZone
	r.counters.countQuery(clusterZone, q)
	switch {
	case answer.CNAMETarget == "":
		flags := r.recursionFlag() | flagAA | truncationFlag(answer.Truncated)
		return r.finishAndCount(out, flags, int(answer.Rcode), answer.Answers, answer.Authority, answer.Extra), true
	case !answer.TargetInCluster && r.blocks.OnlyForwards([]byte(answer.CNAMETarget)):
		return r.forwardExternalName(out, request, answer), true
	}
	return r.followExternalName(out, request, answer), true
}

// answerExternal carries out the action that ends a chain. It is nil if no plugin has answered.
func (r *responder) answerExternal(action directive.Action, out, request []byte) []byte {
	r.counters.countQuery(externalZone, &r.query)
	r.query.shuffle = r.block.Shuffles()
	switch action := action.(type) {
	case *directive.Route:
		return r.answerFromUpstreams(action, out, request)
	case *directive.Reply:
		return r.answerFromPlugin(action, out, request)
	case *directive.Denial:
		if action.Drop {
			return out[:0]
		}
		return r.finishAndCount(out, 0, action.Rcode, 0, 0, 0)
	}
	return r.finishAndCount(out, r.recursionFlag(), r.block.FallbackRcode(), 0, 0, 0)
}

func (r *responder) answerFromPlugin(answer *directive.Reply, out, request []byte) []byte {
	if answer.Err != nil {
		r.server.log.Warn("dns: a plugin of the Corefile makes no valid record", "name", r.query.name.String(), "error", answer.Err)
	}
	r.block.LimitTTLs(&r.pluginQuery, answer)
	if reply, ok := r.followPluginCNAME(answer, out, request); ok {
		return reply
	}
	flags := uint16(flagAA)
	if answer.Recursive {
		flags |= r.recursionFlag()
	}
	r.counters.countRcode(externalZone, answer.Rcode)
	return r.query.writeRecords(out, flags, answer)
}

// finishAndCount completes a reply and counts it.
func (r *responder) finishAndCount(out []byte, flags uint16, rcode int, answers, authority, extra uint16) []byte {
	r.counters.countRcode(r.zone, rcode)
	return r.query.finishReply(out, flags, rcode, answers, authority, extra)
}

// refuseClient is the reply to a client outside Config.AllowedClients.
func (r *responder) refuseClient(out, request []byte) []byte {
	r.zone = externalZone
	if !r.query.parse(request, maxUDPSize) {
		return out[:0]
	}
	r.server.refusedQueries.Add(1)
	return r.finishAndCount(r.query.startReply(out, request), 0, dns.RcodeRefused, 0, 0, 0)
}

// recursionFlag is the flag that says whether the server answers for other zones too.
func (r *responder) recursionFlag() uint16 {
	if len(r.blocks.Forward) == 0 {
		return 0
	}
	return flagRA
}
