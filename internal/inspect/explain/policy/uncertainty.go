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
func (p *policyCheck) settle() string {
	if p.FromManifests {
		return "try the real connection on the cluster, with --context and --probe"
	}
	return "try the real connection with --probe"
}

// recordUncertainty records why a direction may be denied although no policy is known to deny it. The reason is
// reported only if the connection is delivered.
func (p *policyCheck) doubtAllowed(step string, j judgement, protocol model.Protocol) {
	if (step == explain.StepDNS && protocol != model.UDP) || len(j.policies) == 0 {
		return
	}

	what := fmt.Sprintf("%s from %s to %s at %d/%s", j.direction, j.from.name, j.to.name, j.port, protocol)
	from := p.r.From
	switch {
	case j.overruling.Name != "":
		p.gap = cmp.Or(p.gap, model.UncheckedPolicy.Findingf("%s may deny %s, by a rule that minato does not evaluate",
			j.overruling, what).Fixf("%s", p.settle()))
	case j.Allowed != netpol.Unknown:
		p.noteAssumption(j, protocol)
	case step != explain.StepProxy && from.Assumed:
		p.gap = cmp.Or(p.gap, model.UncheckedPolicy.Findingf("%s may block some clients", named(j.Policies)).
			Fixf("name the client with --from pod/%s/NAME", from.Namespace))
	case step != explain.StepProxy && from.Kind == explain.FromLAN && !from.Addr.IsValid():
		p.gap = cmp.Or(p.gap, model.UncheckedPolicy.Findingf("%s may block some clients", named(j.Policies)).
			Fixf("give the client's address with --from ADDRESS"))
	default:
		p.gap = cmp.Or(p.gap, model.UncheckedPolicy.Findingf("%s may deny %s: %s", named(j.Policies), what,
			cmp.Or(cmp.Or(j.doubts...), "that depends on labels or addresses that are not known here")).
			Fixf("%s", p.settle()))
	}
}

// checkPathToUnknownProxy records a policy that may block the client from reaching a proxy whose address is unknown.
func (p *policyCheck) doubtWayToProxy(client party) {
	var names []string
	if client.Pod != nil {
		// Port 1 represents any port: the proxy's ports are unknown, and a rule for DNS alone must not count.
		c := netpol.Connection{From: client.Endpoint, To: netpol.Endpoint{Pod: &netpol.Pod{}}, Port: 1, Protocol: p.protocol}
		if d := netpol.Decide(p.policiesOf(client.Pod), netpol.Egress, c); d.Allowed != netpol.Yes {
			names = append(names, named(d.Policies))
		}
		for _, policy := range p.policiesOf(client.Pod) {
			if policy.Egress && client.SelectedBy(policy) != netpol.No && mayDenySomePod(policy) {
				names = append(names, policy.Ref().String())
			}
		}
	}

	if guard := p.ThirdParty.EnvoyIngressPolicy; guard.Name != "" && p.ofCilium(p.r) {
		names = append(names, guard.String())
	}
	if len(names) > 0 {
		p.gap = cmp.Or(p.gap, model.UncheckedPolicy.Findingf("%s may block the connection from %s to %s", names[0],
			client.name, p.r.ProxyName()).Fixf("%s", p.settle()))
	}
}

// mayDenySomePod reports whether an unevaluated rule of the policy may deny traffic with some pod, at any port.
func mayDenySomePod(p model.NetworkPolicy) bool {
	pod := party{Endpoint: netpol.Endpoint{Pod: &netpol.Pod{}}}.end(party{})
	matches := func(peer model.PolicyPeer) bool { return pod.MatchesPeer(peer, p.Namespace) != netpol.No }
	return slices.ContainsFunc(p.UnsupportedRules, func(r model.UnsupportedRule) bool {
		return r.Denies && (len(r.Peers) == 0 || slices.ContainsFunc(r.Peers, matches))
	})
}

// checkDenialCertainty marks a denial as uncertain if, for every denied direction, an unevaluated rule may allow it.
func (p *policyCheck) doubtDenial(d *denial) {
	for _, j := range d.judgements {
		p.noteAssumption(j, d.protocol)
	}

	isFinal := func(j judgement) bool { return j.overruling.Name == "" }
	if !slices.ContainsFunc(d.judgements, isFinal) {
		p.r.RecordUnknown(model.UncheckedPolicy.Findingf(
			"%s may allow the connection, by a rule that minato does not evaluate",
			d.judgements[0].overruling).Fixf("%s", p.settle()))
	}
}

// noteAssumedRange notes the range that was assumed for the peer's address, if the decision depends on it.
func (p *policyCheck) noteAssumption(j judgement, protocol model.Protocol) {
	if len(j.Policies) == 0 || p.Brief {
		return
	}

	c := j.connection(protocol)
	_, peer := j.peer(&c)
	note := map[netpol.AddrClass]string{
		netpol.Private: "assuming that pods have private addresses, in 10.0.0.0/8, 172.16.0.0/12 or 192.168.0.0/16",
		netpol.Public:  "assuming that " + peer.Name + " has a public address",
	}[peer.AssumedRange]

	peer.AssumedRange = netpol.Anywhere
	if note != "" && netpol.Decide(j.policies, j.direction, c).Allowed != j.Allowed && !slices.Contains(p.r.Notes, note) {
		p.r.Notef("%s", note)
	}
}
