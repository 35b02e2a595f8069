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
	"minato/internal/text/tld"
)

// policyCheck applies NetworkPolicies to a finished trace.
type policyCheck struct {
	*cause.Cluster
	*Evaluator
	result            *explain.Result
	protocol          model.Protocol
	port              uint16        // the destination port; 0 if the query has none
	possibleDenial    model.Finding // why a delivered connection may still be denied
	traceConnection   TraceFunc
	report            explain.PolicyReport
	decisionIndex     map[string]int // finds equal entries in report.Decisions, so that they are merged
	fix               fixBuilder
	rootCauseDenial   *denial // the denial that is the result's root cause, if any
	kernelDenials     func() []netpol.Denial
	earlierStepDenied bool // for example, the DNS query before the connection
	longPrefixPrinted bool // see ifEnforcedPrefix
}

// TraceFunc traces another connection from the same client.
type TraceFunc func(netip.AddrPort, model.Protocol) (*explain.Result, error)

// Apply applies the NetworkPolicies to the client's DNS queries, to the connection, and to the hop from the Ingress
// proxy to its backends. The verdict changes only if the cluster enforces policies. services lists the Services of the
// backends; entries may be nil.
func Apply(e *Evaluator, r *explain.Result, to explain.Destination, services []*model.Service, follow TraceFunc) {
	p := policyCheck{
		Cluster:         e.cluster,
		Evaluator:       e,
		result:          r,
		protocol:        to.Protocol,
		port:            explain.ParsePort(to.Port),
		traceConnection: follow,
		decisionIndex:   map[string]int{},
	}

	p.fix.Evaluator = e
	// Read the kernel's denials only when needed. p.Denials may be nil, so callers must check it first.
	p.kernelDenials = sync.OnceValue(func() []netpol.Denial {
		denials, _ := p.RecentPolicyDenials()
		return denials
	})

	client := p.clientPeer(r.From)
	reached := r.Verdict == explain.Delivered || r.HTTP != nil
	if l := r.Lookup; l != nil && (len(l.Steps) > 0 || l.ExternalName != "") && l.Resolver != "" {
		p.checkDNS(client)
	}

	p.preferPodsOf(services...)
	if reached {
		p.checkConnection(client)
		if r.HTTP != nil {
			p.checkProxyFlows(r.HTTP)
		}
		if !p.BulkMode {
			p.noteServiceMeshes(client)
		}
	} else {
		p.checkStandIn(client)
	}

	if p.PoliciesEnforced && r.Verdict == explain.Delivered {
		r.RecordMissingFact(p.possibleDenial)
	}

	p.noteThirdPartyPolicies(reached)
	if len(p.report.Decisions) > 0 {
		p.finishReport()
	}
}

// checkDNS checks the flows to the cluster's DNS. Resolvers retry, so one server that is reachable over UDP is enough.
func (p *policyCheck) checkDNS(client flowPeer) {
	udpFlows := p.evaluateDNSFlows(client, model.UDP)
	udpDenials := slices.DeleteFunc(slices.Clone(udpFlows), func(d *denial) bool { return d == nil })
	tcpDenials := slices.DeleteFunc(p.evaluateDNSFlows(client, model.TCP), func(d *denial) bool { return d == nil })
	switch {
	case len(udpDenials) == 0 && len(tcpDenials) > 0:
		p.result.Notef("%sDNS answers that are too large for UDP may fail: %s", p.ifEnforcedPrefix(), tcpDenials[0].reason)
		return
	case len(udpDenials) == 0:
		return
	case len(udpDenials) < len(udpFlows):
		p.result.Notef("%ssome DNS queries have to be repeated: %s", p.ifEnforcedPrefix(), udpDenials[0].reason)
	default:
		// No server is reachable. Keep any earlier failure as a note, because the verdict is about to change.
		if p.PoliciesEnforced && p.result.Verdict != explain.Delivered {
			p.result.Notef("with DNS, the verdict would be %s", p.result.Headline())
		}
		udpDenials[0].mistake.Code = model.PolicyBlocksDNS
		p.blockConnection(explain.NoSuchName, "the client cannot reach the cluster's DNS: "+udpDenials[0].reason,
			udpDenials[0])
	}
	p.suggestFixes(append(udpDenials, tcpDenials...))
}

// evaluateDNSFlows evaluates the flow to each server of the cluster's DNS. An entry is nil if that flow is not denied.
func (p *policyCheck) evaluateDNSFlows(from flowPeer, protocol model.Protocol) (denials []*denial) {
	svc := p.Snapshot.Service(p.DNSService)
	hasPolicies := len(p.policiesIn(p.result.From.Namespace))+len(p.policiesIn(p.DNSService.Namespace)) > 0
	if !hasPolicies || (p.BulkMode && protocol != model.UDP) {
		return nil // return before the costly listing of DNS pods
	}

	// The DNS pods are unknown or do not exist. Use the built-in server of `minato up`, or assume kubeadm's CoreDNS pods.
	if svc == nil || len(svc.ClusterIPs) == 0 || p.HasNodeLocalDNS || p.FromManifests {
		f := flow{from: p.withAddress(from, false), to: p.assumedDNSPeer(), port: 53, protocol: protocol}
		if svc != nil && len(svc.ClusterIPs) > 0 && p.PolicyEngine != nil {
			f.from = p.withAddress(from, svc.ClusterIPs[0].Is6())
			f.to = p.builtinDNS(svc.ClusterIPs[0])
		}
		return []*denial{p.evaluateFlow(explain.StepDNS, f)}
	}

	p.preferPodsOf(svc)
	r, err := p.traceConnection(netip.AddrPortFrom(svc.ClusterIPs[0], 53), protocol)
	if err != nil {
		return nil
	}

	for _, b := range r.Backends {
		if b.Verdict == explain.Delivered {
			denials = append(denials, p.evaluateFlow(explain.StepDNS, p.newFlow(from, r, b, protocol)))
		}
	}
	return denials
}

// checkConnection checks the flows from the client to each backend.
func (p *policyCheck) checkConnection(client flowPeer) {
	if l := p.result.Lookup; l != nil && l.ExternalName != "" {
		p.checkExternalName(client, l)
		return
	}

	backends := p.result.Backends
	if len(backends) == 0 && p.PolicyEngine != nil && p.result.Addr.IsValid() { // the node itself answers
		backends = []explain.Backend{{Addr: p.result.Addr, Verdict: explain.Delivered, SourceReason: explain.SourceUnchanged}}
	}
	if len(backends) == 0 && p.result.HTTP != nil {
		p.checkPathToUnknownProxy(client)
	}

	p.checkBackends(backends, explain.Dropped, "", func(b explain.Backend) []*denial {
		if b.ForwardsToService && p.PoliciesEnforced {
			p.result.Uncheckedf("NetworkPolicies behind an endpoint that is the address of another Service")
		}
		f := p.newFlow(client, p.result, b, p.protocol)
		d := p.evaluateFlow(explain.StepConnection, f)
		if d == nil {
			p.doubtCiliumSNAT(f)
		}
		return []*denial{d}
	})

	if !p.result.From.IsAPIServer {
		return
	}

	// The API server may connect from several nodes or pods. The most likely one was checked above. If another one is
	// denied, report only a doubt.
	for _, other := range p.APIServerOrigins()[1:] {
		for _, b := range backends {
			f := p.newFlow(p.clientPeer(other), p.result, b, p.protocol)
			if d := p.evaluateFlow(explain.StepConnection, f); d != nil {
				p.suggestFixes([]*denial{d})
				p.recordPartialDenial(d)
			}
		}
	}
}

// checkExternalName checks the flow to a name outside the cluster whose address was not resolved.
func (p *policyCheck) checkExternalName(client flowPeer, lookup *explain.Lookup) {
	to := flowPeer{name: lookup.ExternalName, Endpoint: netpol.Endpoint{AddrRange: allAddresses(false)}}
	if lookup.ExternalName == lookup.Name { // for a CNAME, it is unclear which name a toFQDNs rule must match
		to.DNSName = lookup.Name
	}
	if !tld.IsLocalName(lookup.ExternalName) {
		to.AssumedRange = netpol.Public
	}
	if p.port == 0 {
		return
	}

	f := flow{from: p.withAddress(client, false), to: to, port: p.port, protocol: p.protocol}
	if d := p.evaluateFlow(explain.StepConnection, f); d != nil {
		p.suggestFixes([]*denial{d})
		p.blockConnection(explain.Dropped, d.reason, d)
	}
}

// checkProxyFlows checks the flows from each Ingress or Gateway proxy to each backend of the route.
func (p *policyCheck) checkProxyFlows(req *explain.Request) {
	if g := p.result.Gateway; g != nil && !g.Proxied && g.Controller == model.GatewayController { // no proxy is involved
		p.checkBackends(req.Backends, explain.Dropped, "", func(b explain.Backend) []*denial {
			f := p.newFlow(flowPeer{name: "the entry node"}, &explain.Result{}, b, p.protocol)
			f.viaL4Route = true
			return []*denial{p.evaluateFlow(explain.StepProxy, f)}
		})
		return
	}

	proxies := p.ingressProxies(p.result)
	prefix := p.result.ProxyName() + " cannot reach its backends, and answers 502 or 504: "
	p.checkBackends(req.Backends, explain.Refused, prefix,
		func(b explain.Backend) (denials []*denial) {
			for _, proxy := range proxies {
				denials = append(denials, p.evaluateFlow(explain.StepProxy, p.newFlow(proxy, &explain.Result{}, b, p.protocol)))
			}
			return denials
		})
}

// checkBackends marks each backend that the policies block for all clients. If all backends are blocked, the verdict
// becomes failure, with a reason that starts with prefix. For one backend, evaluate returns a denial per client, or nil
// for a client that is allowed.
func (p *policyCheck) checkBackends(backends []explain.Backend, failure explain.Verdict, prefix string,
	evaluate func(explain.Backend) []*denial) {
	var firstDenial *denial
	anyReachable := false
	for i, b := range backends {
		if b.Verdict != explain.Delivered || b.Addr.Port() == 0 {
			continue
		}

		denials := evaluate(b)
		reachable := slices.Contains(denials, nil)
		anyReachable = anyReachable || reachable
		denials = slices.DeleteFunc(denials, func(d *denial) bool { return d == nil })
		if len(denials) == 0 {
			continue
		}

		p.suggestFixes(denials)
		firstDenial = cmp.Or(firstDenial, denials[0])
		if !reachable && p.PoliciesEnforced {
			backends[i].Verdict = explain.Dropped
			backends[i].OnwardPath = "blocked by " + denials[0].blockedBy
		}
	}

	switch {
	case firstDenial == nil:
	case !anyReachable:
		p.blockConnection(failure, prefix+firstDenial.reason, firstDenial)
	default:
		recorded := p.recordPartialDenial(firstDenial)
		if !recorded {
			p.result.Notef("%sonly some connections arrive: %s", p.ifEnforcedPrefix(), firstDenial.reason)
		}
	}
}

// recordPartialDenial adds a doubt for a denial that affects only some connections. It does nothing and returns false
// if policies are not enforced, or if the result already has a failure or a doubt.
func (p *policyCheck) recordPartialDenial(d *denial) bool {
	if !p.PoliciesEnforced || p.result.Verdict != explain.Delivered || p.result.Doubt != "" {
		return false
	}

	p.result.Doubt = d.reason
	p.result.Code = model.PolicyBlocks
	p.setRootCause(d)
	return true
}

// blockConnection sets the verdict for a denied connection. It only adds a note if an earlier step was denied, or if
// the cluster does not enforce NetworkPolicies.
func (p *policyCheck) blockConnection(v explain.Verdict, reason string, d *denial) {
	switch {
	case p.earlierStepDenied:
		p.result.Notef("%sthe next step fails too: %s", p.ifEnforcedPrefix(), reason)
	case p.PoliciesEnforced:
		p.result.SetVerdict(v, model.PolicyBlocks, "%s", reason)
		p.setRootCause(d)
		p.checkDenialCertainty(d)
	default:
		p.result.Notef("%sthe verdict is %s: %s", p.ifEnforcedPrefix(), v, reason)
	}
	p.earlierStepDenied = true
}

// setRootCause makes a denial the root cause of the result, unless the result has one already.
func (p *policyCheck) setRootCause(d *denial) {
	if p.result.Cause == "" && p.result.Fix == "" {
		p.rootCauseDenial = d
	}
	p.result.SetRootCause(d.diagnosis())
}

// ifEnforcedPrefix returns the start of a note about what would happen if the cluster enforced NetworkPolicies. It is
// empty if the cluster does. After the first call, it returns the short form "in such a cluster, ".
func (p *policyCheck) ifEnforcedPrefix() string {
	switch {
	case p.PoliciesEnforced:
		return ""
	case p.longPrefixPrinted:
		return "in such a cluster, "
	}

	p.longPrefixPrinted = true
	if p.PolicyEngine != nil {
		return fmt.Sprintf("this cluster has --network-policy %s; in one that enforces NetworkPolicies, ",
			p.PolicyEngine.Mode)
	}
	return "minato does not enforce NetworkPolicies; in a cluster that does, "
}

// suggestFixes adds the rules that would allow the denied flows to the suggested fix, and their hints to the notes.
func (p *policyCheck) suggestFixes(denials []*denial) {
	if p.BulkMode {
		return
	}

	for _, d := range denials {
		for _, eval := range d.evaluations {
			p.fix.addRules(d.flow, eval)
		}
		for _, hint := range d.hints {
			if !slices.Contains(p.result.Notes, hint) {
				p.result.Notef("%s", hint)
			}
		}
	}
}

// finishReport adds the policy decisions and the suggested fix to the result.
func (p *policyCheck) finishReport() {
	p.report.Enforced = p.PoliciesEnforced
	p.result.NetworkPolicies = &p.report
	advice := p.fix.writeReport(&p.report)
	p.addFixAdvice(advice)
	if p.PolicyEngine != nil {
		p.noteOversizedPolicies()
	}

	if p.PoliciesEnforced {
		p.listUncheckedDecisions()
		return
	}

	hasFixAdvice := p.report.SuggestedYAML != "" || p.report.ServiceNeedingLocalPolicy != "" || p.report.NoFixReason != ""
	if !hasFixAdvice && slices.ContainsFunc(p.report.Decisions, explain.PolicyDecision.IsUnknown) {
		p.result.Notef("%sthey may block this connection", p.ifEnforcedPrefix())
	}
}

// listUncheckedDecisions adds to NotChecked the reasons why the real policy engine may decide differently.
func (p *policyCheck) listUncheckedDecisions() {
	for _, d := range p.report.Decisions {
		if d.IsUnknown() && len(d.Doubts) == 0 {
			p.result.Uncheckedf("%s: %s", d.PoliciesText, p.describeMissingInput(d))
		}
		for _, doubt := range d.Doubts {
			p.result.Uncheckedf("%s", doubt)
		}
	}

	engineUnknown := p.PolicyEngine == nil && !p.usesCilium()
	notAllowed := func(d explain.PolicyDecision) bool { return d.Verdict != explain.PolicyAllowed }
	if engineUnknown && slices.ContainsFunc(p.report.Decisions, notAllowed) {
		p.result.Uncheckedf("whether the pod network enforces NetworkPolicies: this is assumed. " +
			"Some engines drop a blocked connection, and others refuse it")
	}
}

// addFixAdvice adds the suggested fix to the result's advice. If a denial is the root cause, it also updates the
// result's Fix.
func (p *policyCheck) addFixAdvice(advice string) {
	switch {
	case p.report.NoFixReason != "":
		p.result.Advise("%s", advice)
	case advice != "":
		var where string
		if !p.PoliciesEnforced {
			where = " in such a cluster"
		}
		p.result.Advise("to allow the connection%s, %s", where, advice)
	}

	// Leave Fix alone if it already says how to correct a rule, and no new policy can be suggested.
	d := p.rootCauseDenial
	switch {
	case d == nil || advice == "" || (d.mistake.Fix != "" && p.report.NoFixReason != ""):
	case d.mistake.Fix != "":
		p.result.Fix += ", or " + advice
	case p.report.NoFixReason+p.report.ServiceNeedingLocalPolicy != "":
		p.result.Fix = advice
	default:
		p.result.Fix += ", for example with the YAML below"
	}
}

// describeMissingInput says what information is needed to resolve an unknown decision.
func (p *policyCheck) describeMissingInput(d explain.PolicyDecision) string {
	from := p.result.From
	switch {
	case d.Step != explain.StepProxy && from.IsAnyPod:
		return fmt.Sprintf("the result depends on the client pod; name one with --from pod/%s/NAME", from.Namespace)
	case d.Step != explain.StepProxy && from.Kind == explain.FromLAN && !from.Addr.IsValid():
		return "the result depends on the client's address; give it with --from ADDRESS"
	}
	return "the result depends on labels or addresses that are not known here"
}
