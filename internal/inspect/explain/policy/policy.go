// Package policy applies NetworkPolicies to a traced connection. It derives the flows as a policy engine sees them, and
// reports where engines differ. Package netpol decides whether each flow is allowed.
package policy

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// policyCheck applies NetworkPolicies to a finished trace.
type policyCheck struct {
	*cause.Cluster
	*Evaluator
	r        *explain.Result
	protocol model.Protocol
	port     uint16        // the destination port; 0 if the query has none
	gap      model.Finding // why a delivered connection may still be denied
	follow   TraceFunc
	report   explain.PolicyReport
	index    map[string]int // positions in report.Decisions, keyed by all fields except the backends
	fix      fix
	blamed   *denial // the denial that is the result's root cause, if any
	denials  func() []netpol.Denial
	blocked  bool // an earlier step was denied
	supposed bool // hypotheticalPrefix has returned its long form already
}

// TraceFunc traces another connection from the same client.
type TraceFunc func(netip.AddrPort, model.Protocol) (*explain.Result, error)

// Apply applies the NetworkPolicies to the client's DNS queries, to the connection, and to the hop from the Ingress
// proxy to its backends. The verdict changes only if the cluster enforces policies. services lists the Services of the
// backends; entries may be nil.
func Apply(f *Evaluator, r *explain.Result, to explain.Destination, services []*model.Service, follow TraceFunc) {
	p := policyCheck{
		Cluster:   f.world,
		Evaluator: f,
		r:         r,
		protocol:  to.Protocol,
		port:      explain.ParsePort(to.Port),
		follow:    follow,
		index:     map[string]int{},
	}

	p.fix.Evaluator = f
	p.denials = sync.OnceValue(func() []netpol.Denial {
		all, _ := p.Denials()
		return all
	})

	client := p.client(r.From)
	reached := r.Verdict == explain.Delivered || r.HTTP != nil
	if l := r.Lookup; l != nil && (len(l.Steps) > 0 || l.ExternalName != "") && l.Resolver != "" {
		p.queries(client)
	}

	p.preload(services...)
	if reached {
		p.connection(client)
		if r.HTTP != nil {
			p.request(r.HTTP)
		}
		if !p.Brief {
			p.meshes(client)
		}
	}

	if p.PoliciesEnforced && r.Verdict == explain.Delivered {
		r.RecordUnknown(p.gap)
	}

	p.noteVendors(reached)
	if len(p.report.Decisions) > 0 {
		p.finish()
	}
}

// checkDNS checks the flows to the cluster's DNS. Resolvers retry, so one server that is reachable over UDP is enough.
func (p *policyCheck) queries(client party) {
	udp := p.toDNS(client, model.UDP)
	denials := slices.DeleteFunc(slices.Clone(udp), func(d *denial) bool { return d == nil })
	tcp := slices.DeleteFunc(p.toDNS(client, model.TCP), func(d *denial) bool { return d == nil })
	switch {
	case len(denials) == 0 && len(tcp) > 0:
		p.r.Notef("%sDNS answers that are too large for UDP may fail: %s", p.hypothesis(), tcp[0].reason)
		return
	case len(denials) == 0:
		return
	case len(denials) < len(udp):
		p.r.Notef("%ssome DNS queries have to be repeated: %s", p.hypothesis(), denials[0].reason)
	default:
		if p.PoliciesEnforced && p.r.Verdict != explain.Delivered {
			p.r.Notef("with DNS, the verdict would be %s", p.r.Headline())
		}
		denials[0].mistake.Code = model.PolicyBlocksDNS
		p.block(explain.NoSuchName, "the client cannot reach the cluster's DNS: "+denials[0].reason, denials[0])
	}
	p.allow(append(denials, tcp...))
}

// evaluateDNSFlows evaluates the flow to each server of the cluster's DNS. An entry is nil if that flow is not denied.
func (p *policyCheck) toDNS(from party, protocol model.Protocol) (denials []*denial) {
	s := p.Snapshot.Service(p.DNSService)
	hasPolicies := len(p.policies(p.r.From.Namespace))+len(p.policies(p.DNSService.Namespace)) > 0
	if !hasPolicies || (p.Brief && protocol != model.UDP) {
		return nil // the usual case, which needs no list of pods
	}

	if s == nil || len(s.ClusterIPs) == 0 || p.LocalDNS || p.FromManifests {
		w := flow{from: p.inFamily(from, false), to: p.usualDNS(), port: 53, protocol: protocol}
		if s != nil && len(s.ClusterIPs) > 0 && p.PolicyEngine != nil {
			w.from = p.inFamily(from, s.ClusterIPs[0].Is6())
			w.to = p.ownDNS(s.ClusterIPs[0])
		}
		return []*denial{p.judge(explain.StepDNS, w)}
	}

	p.preload(s)
	r, err := p.follow(netip.AddrPortFrom(s.ClusterIPs[0], 53), protocol)
	if err != nil {
		return nil
	}

	for _, b := range r.Backends {
		if b.Verdict == explain.Delivered {
			denials = append(denials, p.judge(explain.StepDNS, p.flowTo(from, r, b, protocol)))
		}
	}
	return denials
}

// checkConnection checks the flows from the client to each backend.
func (p *policyCheck) connection(client party) {
	if l := p.r.Lookup; l != nil && l.ExternalName != "" {
		p.toOutside(client, l)
		return
	}

	backends := p.r.Backends
	if len(backends) == 0 && p.PolicyEngine != nil && p.r.Addr.IsValid() { // the node itself answers
		backends = []explain.Backend{{Addr: p.r.Addr, Verdict: explain.Delivered, SourceReason: explain.SourceUnchanged}}
	}
	if len(backends) == 0 && p.r.HTTP != nil {
		p.doubtWayToProxy(client)
	}

	p.backends(backends, explain.Dropped, "", func(b explain.Backend) []*denial {
		if b.ForwardsToService && p.PoliciesEnforced {
			p.r.Uncheckedf("NetworkPolicies behind an endpoint that is the address of another Service")
		}
		return []*denial{p.judge(explain.StepConnection, p.flowTo(client, p.r, b, p.protocol))}
	})

	if !p.r.From.APIServer {
		return
	}

	// The API server may run in several places. A denial for one of the others is only a doubt.
	for _, other := range p.APIServerOrigins()[1:] {
		for _, b := range backends {
			w := p.flowTo(p.client(other), p.r, b, p.protocol)
			if d := p.judge(explain.StepConnection, w); d != nil {
				p.allow([]*denial{d})
				p.doubt(d)
			}
		}
	}
}

// checkExternalName checks the flow to a name outside the cluster whose address was not resolved.
func (p *policyCheck) toOutside(client party, l *explain.Lookup) {
	to := party{name: l.ExternalName, Endpoint: netpol.Endpoint{Addrs: anyAddr(false)}}
	if l.ExternalName == l.Name { // with an alias, it is unclear which of the two names a rule must match
		to.Name = l.Name
	}
	if !explain.IsLocalName(l.ExternalName) {
		to.AssumedRange = netpol.Public
	}
	if p.port == 0 {
		return
	}

	w := flow{from: p.inFamily(client, false), to: to, port: p.port, protocol: p.protocol}
	if d := p.judge(explain.StepConnection, w); d != nil {
		p.allow([]*denial{d})
		p.block(explain.Dropped, d.reason, d)
	}
}

// checkProxyFlows checks the flows from each Ingress or Gateway proxy to each backend of the route.
func (p *policyCheck) request(q *explain.Request) {
	if g := p.r.Gateway; g != nil && !g.Proxied && g.Controller == model.GatewayController { // the kernel forwards it
		p.backends(q.Backends, explain.Dropped, "", func(b explain.Backend) []*denial {
			w := p.flowTo(party{name: "the entry node"}, &explain.Result{}, b, p.protocol)
			w.routed = true
			return []*denial{p.judge(explain.StepProxy, w)}
		})
		return
	}

	proxies := p.ingressProxies(p.r)
	p.backends(q.Backends, explain.Refused, p.r.ProxyName()+" cannot reach its backends, and answers 502 or 504: ",
		func(b explain.Backend) (denials []*denial) {
			for _, proxy := range proxies {
				denials = append(denials, p.judge(explain.StepProxy, p.flowTo(proxy, &explain.Result{}, b, p.protocol)))
			}
			return denials
		})
}

// checkBackends marks the backends that no client can reach, and sets the verdict to failure if none is left. evaluate
// returns one entry per client, which is nil if that client is not denied.
func (p *policyCheck) backends(all []explain.Backend, failure explain.Verdict, prefix string,
	judge func(explain.Backend) []*denial) {
	var first *denial
	open := false
	for i, b := range all {
		if b.Verdict != explain.Delivered || b.Addr.Port() == 0 {
			continue
		}

		denials := judge(b)
		passes := slices.Contains(denials, nil)
		open = open || passes
		denials = slices.DeleteFunc(denials, func(d *denial) bool { return d == nil })
		if len(denials) == 0 {
			continue
		}

		p.allow(denials)
		first = cmp.Or(first, denials[0])
		if !passes && p.PoliciesEnforced {
			all[i].Verdict = explain.Dropped
			all[i].OnwardPath = "blocked by " + denials[0].by
		}
	}

	switch {
	case first == nil:
	case !open:
		p.block(failure, prefix+first.reason, first)
	default:
		recorded := p.doubt(first)
		if !recorded {
			p.r.Notef("%sonly some connections arrive: %s", p.hypothesis(), first.reason)
		}
	}
}

// recordPartialDenial records a denial that affects only some connections as the result's doubt. It does so, and
// returns true, only if policies are enforced and the connection is delivered with no other doubt.
func (p *policyCheck) doubt(d *denial) bool {
	if !p.PoliciesEnforced || p.r.Verdict != explain.Delivered || p.r.Doubt != "" {
		return false
	}

	p.r.Doubt = d.reason
	p.r.Code = model.PolicyBlocks
	p.blame(d)
	return true
}

// blockConnection sets the verdict for a denied connection. It only adds a note if an earlier step was denied, or if
// the cluster does not enforce NetworkPolicies.
func (p *policyCheck) block(v explain.Verdict, reason string, d *denial) {
	switch {
	case p.blocked:
		p.r.Notef("%sthe next step fails too: %s", p.hypothesis(), reason)
	case p.PoliciesEnforced:
		p.r.SetVerdict(v, model.PolicyBlocks, "%s", reason)
		p.blame(d)
		p.doubtDenial(d)
	default:
		p.r.Notef("%sthe verdict is %s: %s", p.hypothesis(), v, reason)
	}
	p.blocked = true
}

// setRootCause makes a denial the root cause of the result, unless the result has one already.
func (p *policyCheck) blame(d *denial) {
	if p.r.Cause == "" && p.r.Fix == "" {
		p.blamed = d
	}
	p.r.SetRootCause(d.diagnosis())
}

// hypotheticalPrefix returns the start of a note that holds only in a cluster that enforces NetworkPolicies. It is
// empty if this cluster does, and is shortened after the first call.
func (p *policyCheck) hypothesis() string {
	switch {
	case p.PoliciesEnforced:
		return ""
	case p.supposed:
		return "in such a cluster, "
	}

	p.supposed = true
	if p.PolicyEngine != nil {
		return fmt.Sprintf("this cluster has --network-policy %s; in one that enforces NetworkPolicies, ",
			p.PolicyEngine.Mode)
	}
	return "minato does not enforce NetworkPolicies; in a cluster that does, "
}

// suggestFixes adds the rules that would allow the denied flows to the suggested fix, and their hints to the notes.
func (p *policyCheck) allow(denials []*denial) {
	if p.Brief {
		return
	}

	for _, d := range denials {
		for _, j := range d.judgements {
			p.fix.add(d.flow, j)
		}
		for _, hint := range d.hints {
			if !slices.Contains(p.r.Notes, hint) {
				p.r.Notef("%s", hint)
			}
		}
	}
}

// finishReport adds the decisions to the result, with the fix and the assumptions behind them.
func (p *policyCheck) finish() {
	p.report.Enforced = p.PoliciesEnforced
	p.r.NetworkPolicies = &p.report
	advice := p.fix.write(&p.report)
	p.advise(advice)
	if p.PolicyEngine != nil {
		p.noteClosed()
	}

	if !p.PoliciesEnforced {
		hasFixOrReason := p.report.SuggestedYAML+p.report.NoFixReason+p.report.NeedsLocalPolicy != ""
		if !hasFixOrReason && slices.ContainsFunc(p.report.Decisions, explain.PolicyDecision.IsUnknown) {
			p.r.Notef("%sthey may block this connection", p.hypothesis())
		}
		return
	}

	for _, d := range p.report.Decisions {
		if d.IsUnknown() && len(d.Doubts) == 0 {
			p.r.Uncheckedf("%s: %s", d.PoliciesText, p.missing(d))
		}
		for _, doubt := range d.Doubts {
			p.r.Uncheckedf("%s", doubt)
		}
	}

	notAllowed := func(d explain.PolicyDecision) bool { return d.Verdict != explain.PolicyAllowed }
	if p.PolicyEngine == nil && !p.cilium() && slices.ContainsFunc(p.report.Decisions, notAllowed) {
		p.r.Uncheckedf("whether the pod network enforces NetworkPolicies: this is assumed. Some engines drop a blocked " +
			"connection, and others refuse it")
	}
}

// addFixAdvice adds the suggested fix to the result's advice. If a denial is the root cause, it also updates the
// result's Fix.
func (p *policyCheck) advise(advice string) {
	switch {
	case p.report.NoFixReason != "":
		p.r.Advise("%s", advice)
	case advice != "":
		var where string
		if !p.PoliciesEnforced {
			where = " in such a cluster"
		}
		p.r.Advise("to allow the connection%s, %s", where, advice)
	}

	d := p.blamed
	switch {
	case d == nil || advice == "" || (d.mistake.Fix != "" && p.report.NoFixReason != ""):
	case d.mistake.Fix != "":
		p.r.Fix += ", or " + advice
	case p.report.NoFixReason+p.report.NeedsLocalPolicy != "":
		p.r.Fix = advice
	default:
		p.r.Fix += ", for example with the YAML below"
	}
}

// describeMissingInput says what information is needed to resolve an unknown decision.
func (p *policyCheck) missing(d explain.PolicyDecision) string {
	from := p.r.From
	switch {
	case d.Step != explain.StepProxy && from.Assumed:
		return fmt.Sprintf("the result depends on the client pod; name one with --from pod/%s/NAME", from.Namespace)
	case d.Step != explain.StepProxy && from.Kind == explain.FromLAN && !from.Addr.IsValid():
		return "the result depends on the client's address; give it with --from ADDRESS"
	}
	return "the result depends on labels or addresses that are not known here"
}
