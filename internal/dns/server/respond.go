package server

import (
	"net/netip"
	"time"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

// responder answers the messages of one UDP socket or TCP connection, one at a time. It is not safe for concurrent use.
//
// In its methods, request is the client's message, and out is the reply so far. They return the finished reply, which
// is empty if there is none or if it will be sent later.
type responder struct {
	server   *Server
	counters *socketCounters
	overTCP  bool

	// The caller of respond sets these fields for the current message.
	client     netip.Addr
	receivedAt time.Time
	// deferReply returns a function that sends the reply after respond has returned. That function must be called exactly
	// once.
	deferReply func() (send func(reply []byte))

	query        query
	pluginQuery  directive.Query // the query as plugins see it; a field, so that it needs no allocation
	addrRotation uint32          // incremented for each query, to rotate the order of addresses
	metricsZone  int             // clusterZone or externalZone, for metrics
	blocks       *directive.Blocks
	block        *directive.Block     // server block that handles the query, even after a rewrite
	observers    []directive.Observer // observers that are waiting for the reply
	cnameDepth   int                  // number of CNAMEs that were followed to reach this query
}

// respond writes the reply to request into out and returns it. The result is empty if the request gets no reply, or if
// the reply will be sent later. limit is maxUDPSize or maxTCPSize.
func (r *responder) respond(out, request []byte, limit int) []byte {
	q := &r.query
	r.metricsZone = externalZone
	if ok := q.parse(request, limit); !ok {
		return out[:0]
	}

	out = q.startReply(out, request)
	if q.rejectRcode != 0 { // the query is malformed or not supported
		r.counters.countQuery(externalZone, q)
		return r.finishWithoutRecords(out, noFlags, q.rejectRcode)
	}
	if r.server.authority != nil {
		return r.answerFromAuthority(out)
	}

	r.addrRotation++
	r.blocks = r.server.settings.Load()
	r.block = r.blocks.Match(q.name.Wire())
	return r.runChain(r.block.Chain, out, request)
}

// runChain passes the query through a chain of plugins, and then shows the reply to the chain's observers.
func (r *responder) runChain(chain []directive.CompiledStep, out, request []byte) []byte {
	r.pluginQuery = directive.Query{Name: &r.query.name, Type: r.query.qtype, Client: r.client}
	r.observers = r.observers[:0]

	reply := r.walkChain(chain, out, request)
	for _, observe := range r.observers {
		observe(r.server.log, &r.pluginQuery, reply)
	}
	return reply
}

// walkChain calls each plugin in turn and executes its action, until one of them produces the reply.
func (r *responder) walkChain(chain []directive.CompiledStep, out, request []byte) []byte {
	for i := range chain {
		switch action := chain[i].Handle(&r.pluginQuery).(type) {
		case nil:
			continue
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

// deferObservedReply is like r.deferReply, but the returned function also shows the reply to the waiting observers.
func (r *responder) deferObservedReply() func(reply []byte) {
	send := r.deferReply()
	if len(r.observers) == 0 {
		return send
	}

	// r is reused for the next message, so move the observers out of it and copy the query.
	observers := r.observers
	r.observers = nil
	log := r.server.log
	q := r.pluginQuery
	q.Name = new(r.query.name)

	return func(reply []byte) {
		for _, observe := range observers {
			observe(log, &q, reply)
		}
		send(reply)
	}
}

// answerFromCluster answers the query from the cluster's table. done is false if the next plugin must handle it.
func (r *responder) answerFromCluster(lookup *directive.ClusterLookup, out, request []byte) (reply []byte, done bool) {
	q := &r.query
	view := r.server.cfg.Table.View()

	var answer dns.Answer
	if q.qtype == dns.TypePTR {
		out, answer = view.AppendPTR(out, &q.name, lookup.PrimaryDomain, q.replyRoom())
	} else {
		out, answer = view.AppendAnswer(out, &q.name, q.qtype, q.replyRoom(), r.addrRotation)
	}

	fallsThrough := answer.Rcode == dns.RcodeNXDomain && lookup.Fallthrough.Contains(q.name.Wire())
	if answer.NeedsUpstream || fallsThrough {
		return nil, false
	}

	if answer.Rcode == dns.RcodeNXDomain {
		r.server.failedNames.RecordMiss(view, &r.pluginQuery, r.receivedAt)
	}

	r.metricsZone = clusterZone
	r.counters.countQuery(clusterZone, q)
	switch {
	case answer.CNAMETarget == "": // the answer is complete
		flags := r.recursionFlag() | flagAA | truncationFlag(answer.Truncated)
		return r.finishAndCountRcode(out, flags, int(answer.Rcode), answer.Answers, answer.Authority, answer.Extra), true
	case !answer.TargetInCluster && r.blocks.OnlyForwards([]byte(answer.CNAMETarget)):
		// No other plugin applies to the ExternalName's target, so ask the upstreams directly.
		return r.forwardExternalName(out, request, answer), true
	}
	return r.followExternalName(out, request, answer), true // runs the target through all plugins
}

// answerExternal executes the final action for a query that the cluster's table does not answer. action is nil if no
// plugin has handled the query.
func (r *responder) answerExternal(action directive.Action, out, request []byte) []byte {
	r.counters.countQuery(externalZone, &r.query)
	r.query.shuffleAddrs = r.block.ShufflesAddrs()
	if r.server.failedNames.MayConcern(&r.query.name) {
		r.observeSearchStep()
	}

	switch action := action.(type) {
	case *directive.Route:
		return r.answerFromUpstreams(action, out, request)
	case *directive.Reply:
		return r.answerFromPlugin(action, out, request)
	case *directive.Denial:
		if action.Drop {
			return out[:0]
		}
		return r.finishWithoutRecords(out, noFlags, action.Rcode)
	}
	return r.finishWithoutRecords(out, r.recursionFlag(), r.block.FallbackRcode())
}

// observeSearchStep arranges for the table of failed names to see the reply. The query may continue a search that began
// with a missing Service.
func (r *responder) observeSearchStep() {
	r.observers = append(r.observers, r.server.recordSearchStep)
}

// answerFromPlugin completes the reply with the records that a plugin such as hosts or template has produced.
func (r *responder) answerFromPlugin(answer *directive.Reply, out, request []byte) []byte {
	if answer.Err != nil {
		r.server.log.Warn("dns: a plugin of the Corefile makes no valid record",
			"name", r.query.name.String(), "error", answer.Err)
	}

	r.block.LimitTTLs(&r.pluginQuery, answer)
	if reply, ok := r.followPluginCNAME(answer, out, request); ok {
		return reply
	}

	flags := uint16(flagAA)
	if answer.RecursionAvailable {
		flags |= r.recursionFlag()
	}
	r.counters.countRcode(externalZone, answer.Rcode)
	return r.query.writeRecords(out, flags, answer)
}

// finishAndCountRcode completes the reply with query.finishReply, and counts its response code in the metrics.
func (r *responder) finishAndCountRcode(out []byte, flags uint16, rcode int, answers, authority, extra uint16) []byte {
	r.counters.countRcode(r.metricsZone, rcode)
	return r.query.finishReply(out, flags, rcode, answers, authority, extra)
}

// finishWithoutRecords is like finishAndCountRcode, for a reply that consists of just the header and the question.
func (r *responder) finishWithoutRecords(out []byte, flags uint16, rcode int) []byte {
	return r.finishAndCountRcode(out, flags, rcode, 0, 0, 0)
}

// refuseClient returns the REFUSED reply to a UDP query from a client that is not allowed to use the server.
func (r *responder) refuseClient(out, request []byte) []byte {
	r.metricsZone = externalZone
	if ok := r.query.parse(request, maxUDPSize); !ok {
		return out[:0]
	}

	r.server.refusedQueries.Add(1)
	out = r.query.startReply(out, request)
	return r.finishWithoutRecords(out, noFlags, dns.RcodeRefused)
}

// recursionFlag returns flagRA (recursion available) if the server has any forward rule.
func (r *responder) recursionFlag() uint16 {
	if len(r.blocks.Forward) == 0 {
		return noFlags
	}
	return flagRA
}
