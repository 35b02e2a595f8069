package policy

import (
	"fmt"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// recordDecision adds an evaluation to the report, unless no policy selects the pod. Backends with the same decision
// share one entry.
func (p *policyCheck) recordDecision(step string, eval evaluation, protocol model.Protocol) {
	if len(eval.Policies) == 0 || p.BulkMode {
		return
	}

	decision := explain.PolicyDecision{
		Step:         step,
		Direction:    string(eval.direction),
		From:         eval.from.name,
		Port:         eval.port,
		PortName:     eval.portName(),
		Protocol:     protocol.String(),
		Policies:     policyNames(eval.Policies),
		PoliciesText: describePolicies(eval.Policies),
		Doubts:       eval.doubts,
		Verdict: map[netpol.Tristate]string{
			netpol.Yes:     explain.PolicyAllowed,
			netpol.No:      explain.PolicyDenied,
			netpol.Unknown: explain.PolicyUnknown,
		}[eval.Allowed],
	}

	// To and Rules are still empty, so backends with the same decision get the same key.
	key := fmt.Sprintf("%#v", decision)
	i, ok := p.decisionIndex[key]
	if !ok {
		for _, policy := range eval.Policies {
			decision.Rules = append(decision.Rules, netpol.DescribeRules(policy, eval.direction)...)
		}
		i = len(p.report.Decisions)
		p.decisionIndex[key] = i
		p.report.Decisions = append(p.report.Decisions, decision)
	}

	entry := &p.report.Decisions[i]
	if len(entry.To) == 0 || entry.To[len(entry.To)-1] != eval.to.name {
		entry.To = append(entry.To, eval.to.name)
		entry.DeniedPackets += p.countDeniedPackets(eval, protocol)
	}
}

// policyNames returns the sorted names of policies, without duplicates. Only third-party policies include their kind.
func policyNames(policies []model.NetworkPolicy) (names []string) {
	for _, p := range policies {
		names = append(names, p.Namespace+"/"+p.Name)
		if p.Kind != "" {
			names[len(names)-1] = p.Ref().String()
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// describePolicies names policies for use in a sentence, including their kind.
func describePolicies(policies []model.NetworkPolicy) string {
	names := policyNames(policies)
	switch {
	case len(names) == 1:
		return policies[0].Ref().String()
	case slices.ContainsFunc(policies, func(p model.NetworkPolicy) bool { return p.Kind != "" }):
		return "the policies " + explain.JoinFirstThree(names, ", ")
	default:
		return "NetworkPolicies " + explain.JoinFirstThree(names, ", ")
	}
}
