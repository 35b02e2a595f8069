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

// recordPossibleDenial handles a flow that no policy is known to deny. If missing facts or unsupported rules could
// still deny it, it records why. The user sees this only if the connection is otherwise delivered.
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
	case step != explain.StepProxy && from.IsAnyPod:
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

// checkPathToUnknownProxy handles a proxy whose address is unknown. It records a possible denial if a policy may keep
// the client from reaching that proxy.
func (p *policyCheck) checkPathToUnknownProxy(client flowPeer) {
	var names []string
	if client.Pod != nil {
		// The proxy's port is unknown, so test the arbitrary port 1. A rule for specific ports, such as DNS, then does not
		// match.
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

// mayDenySomePod reports whether the policy has a deny rule that minato cannot evaluate and that may apply to a pod.
func mayDenySomePod(p model.NetworkPolicy) bool {
	pod := flowPeer{Endpoint: netpol.Endpoint{Pod: &netpol.Pod{}}}.endpointSeenFrom(flowPeer{})
	matches := func(peer model.PolicyPeer) bool { return pod.MatchesPeer(peer, p.Namespace) != netpol.No }
	return slices.ContainsFunc(p.UnsupportedRules, func(r model.UnsupportedRule) bool {
		return r.Denies && (len(r.Peers) == 0 || slices.ContainsFunc(r.Peers, matches))
	})
}

// checkDenialCertainty marks the verdict as unknown if rules that minato cannot evaluate may override the denial. If
// both egress and ingress are denied, both need such a rule.
func (p *policyCheck) checkDenialCertainty(d *denial) {
	for _, eval := range d.evaluations {
		p.noteAssumedAddressRange(eval, d.protocol)
	}

	isFinal := func(eval evaluation) bool { return eval.overridingPolicy.Name == "" }
	if !slices.ContainsFunc(d.evaluations, isFinal) {
		p.result.RecordMissingFact(model.UncheckedPolicy.Findingf(
			"%s may allow the connection, by a rule that minato does not evaluate",
			d.evaluations[0].overridingPolicy).Fixf("%s", p.probeAdvice()))
	}
}

// noteAssumedAddressRange adds a note if the decision depends on a guess that the peer's IP is private or public.
func (p *policyCheck) noteAssumedAddressRange(eval evaluation, protocol model.Protocol) {
	if len(eval.Policies) == 0 || p.BulkMode {
		return
	}

	c := eval.connection(protocol)
	_, peer := eval.remotePeer(&c)
	note := map[netpol.AddrClass]string{
		netpol.Private: "assuming that pods have private addresses, in 10.0.0.0/8, 172.16.0.0/12 or 192.168.0.0/16",
		netpol.Public:  "assuming that " + peer.DNSName + " has a public address",
	}[peer.AssumedRange]

	// Decide again without the guess. Changing peer changes c.
	peer.AssumedRange = netpol.Anywhere
	dependsOnRange := note != "" && netpol.Decide(eval.candidates, eval.direction, c).Allowed != eval.Allowed
	if dependsOnRange && !slices.Contains(p.result.Notes, note) {
		p.result.Notef("%s", note)
	}
}
