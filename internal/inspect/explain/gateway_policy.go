package explain

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/model"
	"minato/internal/route"
)

// policyProblem says why a BackendTLSPolicy is not accepted, or which reference is unresolved; empty if all is well.
func (a conditions) policyProblem(p *model.BackendPolicy) (why, field string, advice []string) {
	c, refused := refusal(p.Conditions, model.Accepted, 0)
	why, field = "is not accepted", "spec.validation"
	if !refused {
		if c, refused = refusal(p.Conditions, model.ResolvedRefs, 0); !refused {
			return "", "", nil
		}
		why = "has an unresolved reference"
	}
	if c.Reason == "TargetNotFound" || c.Reason == "Conflicted" {
		field = "spec.targetRefs"
	}
	for _, t := range p.Targets {
		if a.lacksSection(t) {
			advice = append(advice, fmt.Sprintf("in %s, set sectionName to the name of a port, or remove it; the ports of "+
				"Service %s are %s", p.Ref, t.Service, portList(a.Snapshot.Service(t.Service))))
		}
	}
	return fmt.Sprintf("%s: %s (%s)", why, c.Message, c.Reason), field, advice
}

// lacksSection reports whether a target names a port that its Service does not have.
func (a conditions) lacksSection(t model.PolicyTarget) bool {
	s := a.Snapshot.Service(t.Service)
	return s != nil && t.Section != "" &&
		!slices.ContainsFunc(s.Ports, func(p model.Port) bool { return p.Name == t.Section })
}

// meantFor reports whether a policy names the port of a backend, or a port that the backend's Service does not have.
func (a conditions) meantFor(p *model.BackendPolicy, b model.RouteBackend) bool {
	s := a.Snapshot.Service(b.Service)
	return s != nil && b.Kind == "Service" && slices.ContainsFunc(p.Targets, func(t model.PolicyTarget) bool {
		named := func(port model.Port) bool { return port.Port == b.Port && port.Name == t.Section }
		return t.Service == b.Service && (t.Section == "" || a.lacksSection(t) || slices.ContainsFunc(s.Ports, named))
	})
}

// backendPolicies adds the faulty BackendTLSPolicies that are meant for a backend.
func (p passage) backendPolicies(b model.RouteBackend) {
	if p.l.Passthrough || !p.l.Protocol.Proxied() || b.Problem != nil { // the backend's problem names an invalid policy
		return
	}
	for policy := range p.api.all.Policies.Values() {
		why, _, advice := p.api.policyProblem(policy)
		if why == "" || !p.api.meantFor(policy, b) {
			continue
		}
		if why = policy.Ref.String() + " " + why; b.Upstream.Trust == nil {
			why = fmt.Sprintf("%s gets the traffic without TLS, because %s", route.BackendName(b), why)
		}
		if p.r.Doubt = cmp.Or(p.r.Doubt, why); p.r.Doubt != why && !slices.Contains(p.r.Notes, why) {
			p.r.notef("%s", why)
		}
		for _, text := range advice {
			if !slices.Contains(p.r.Advice, text) {
				p.r.advise("%s", text)
			}
		}
	}
}

func (c *checker) backendPolicy(p *model.BackendPolicy) {
	a := c.conditions()
	why, field, advice := a.policyProblem(p)
	if why == "" {
		return
	}
	accepted, _ := p.Conditions.Get(model.Accepted)
	own := slices.ContainsFunc(p.Ancestors, func(n model.ObjectName) bool {
		g := a.all.Gateway(n)
		return g != nil && a.own(g)
	})
	if accepted.Reason == "TargetNotFound" {
		why += ", so it does not turn on TLS for that target"
	}
	// After a conflict, the older policy protects the backend.
	c.found(model.PolicyInvalid, severityOf(own && !accepted.True && accepted.Reason != "Conflicted"), p.Ref.Kind,
		p.Ref.ObjectName, field,
		"it "+why, advice...)
}
