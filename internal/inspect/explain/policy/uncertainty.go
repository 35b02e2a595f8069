package policy

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// probeAdvice tells the user how to resolve an uncertain decision with a real connection.
func (p *policyCheck) probeAdvice() string {
	if p.FromManifests {
		return "try the real connection on the cluster, with --context and --probe"
	}
	return "try the real connection with --probe"
}

// recordPossibleDenial records why a direction may be denied although no policy is known to deny it. The reason is
// reported only if the connection is delivered.
func (p *policyCheck) recordPossibleDenial(step string, eval evaluation, protocol model.Protocol) {
	if (step == explain.StepDNS && protocol != model.UDP) || len(eval.candidates) == 0 {
		return
	}

	traffic := fmt.Sprintf("%s from %s to %s at %d/%s", eval.direction, eval.from.name, eval.to.name, eval.port, protocol)
	from := p.result.From
	switch {
	case eval.overridingPolicy.Name != "":
		p.setPossibleDenial(p.probeAdvice(), "%s may deny %s, by a rule that minato does not evaluate",
			eval.overridingPolicy, traffic)
	case eval.Allowed != netpol.Unknown:
		p.noteAssumedAddressRange(eval, protocol)
	case step != explain.StepProxy && from.Assumed:
		fix := fmt.Sprintf("name the client with --from pod/%s/NAME", from.Namespace)
		p.setPossibleDenial(fix, "%s may block some clients", describePolicies(eval.Policies))
	case step != explain.StepProxy && from.Kind == explain.FromLAN && !from.Addr.IsValid():
		fix := "give the client's address with --from ADDRESS"
		p.setPossibleDenial(fix, "%s may block some clients", describePolicies(eval.Policies))
	default:
		why := cmp.Or(cmp.Or(eval.doubts...), "that depends on labels or addresses that are not known here")
		p.setPossibleDenial(p.probeAdvice(), "%s may deny %s: %s", describePolicies(eval.Policies), traffic, why)
	}
}

// setPossibleDenial records why the connection may be denied, and how to find out. Only the first reason is kept.
func (p *policyCheck) setPossibleDenial(fix, format string, args ...any) {
	finding := model.UncheckedPolicy.Findingf(format, args...).Fixf("%s", fix)
	p.possibleDenial = cmp.Or(p.possibleDenial, finding)
}

// checkPathToUnknownProxy records a policy that may block the client from reaching a proxy whose address is unknown.
func (p *policyCheck) checkPathToUnknownProxy(client flowPeer) {
	var names []string
	if client.Pod != nil {
		// Port 1 represents any port: the proxy's ports are unknown, and a rule for DNS alone must not count.
		c := netpol.Connection{From: client.Endpoint, To: netpol.Endpoint{Pod: &netpol.Pod{}}, Port: 1, Protocol: p.protocol}
		if d := netpol.Decide(p.candidatePolicies(client.Pod), netpol.Egress, c); d.Allowed != netpol.Yes {
			names = append(names, describePolicies(d.Policies))
		}
		for _, policy := range p.candidatePolicies(client.Pod) {
			if policy.Egress && client.SelectedBy(policy) != netpol.No && mayDenySomePod(policy) {
				names = append(names, policy.Ref().String())
			}
		}
	}

	if envoyPolicy := p.ThirdParty.EnvoyIngressPolicy; envoyPolicy.Name != "" && p.isProxiedByCilium(p.result) {
		names = append(names, envoyPolicy.String())
	}
	if len(names) > 0 {
		p.setPossibleDenial(p.probeAdvice(), "%s may block the connection from %s to %s",
			names[0], client.name, p.result.ProxyName())
	}
}

// mayDenySomePod reports whether an unevaluated rule of the policy may deny traffic with some pod, at any port.
func mayDenySomePod(p model.NetworkPolicy) bool {
	pod := flowPeer{Endpoint: netpol.Endpoint{Pod: &netpol.Pod{}}}.endpointSeenFrom(flowPeer{})
	matches := func(peer model.PolicyPeer) bool { return pod.MatchesPeer(peer, p.Namespace) != netpol.No }
	return slices.ContainsFunc(p.UnsupportedRules, func(r model.UnsupportedRule) bool {
		return r.Denies && (len(r.Peers) == 0 || slices.ContainsFunc(r.Peers, matches))
	})
}

// checkDenialCertainty marks a denial as uncertain if, for every denied direction, an unevaluated rule may allow it.
func (p *policyCheck) checkDenialCertainty(d *denial) {
	for _, eval := range d.evaluations {
		p.noteAssumedAddressRange(eval, d.protocol)
	}

	isFinal := func(eval evaluation) bool { return eval.overridingPolicy.Name == "" }
	if !slices.ContainsFunc(d.evaluations, isFinal) {
		p.result.RecordUnknown(model.UncheckedPolicy.Findingf(
			"%s may allow the connection, by a rule that minato does not evaluate",
			d.evaluations[0].overridingPolicy).Fixf("%s", p.probeAdvice()))
	}
}

// noteAssumedAddressRange notes the range that was assumed for the peer's address, if the decision depends on it.
func (p *policyCheck) noteAssumedAddressRange(eval evaluation, protocol model.Protocol) {
	if len(eval.Policies) == 0 || p.BulkMode {
		return
	}

	c := eval.connection(protocol)
	_, peer := eval.remotePeer(&c)
	note := map[netpol.AddrClass]string{
		netpol.Private: "assuming that pods have private addresses, in 10.0.0.0/8, 172.16.0.0/12 or 192.168.0.0/16",
		netpol.Public:  "assuming that " + peer.Name + " has a public address",
	}[peer.AssumedRange]

	// peer points into c. Remove the assumption there, and see whether the decision changes.
	peer.AssumedRange = netpol.Anywhere
	dependsOnRange := note != "" && netpol.Decide(eval.candidates, eval.direction, c).Allowed != eval.Allowed
	if dependsOnRange && !slices.Contains(p.result.Notes, note) {
		p.result.Notef("%s", note)
	}
}
