package check

import (
	"fmt"
	"slices"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
	"minato/internal/route"
)

// gatewayCheck checks the objects of the Gateway API.
type gatewayCheck struct{ *checker }

// gatewayAPI checks the Gateways, the routes and the BackendTLSPolicies of a namespace; "" stands for all.
func (c gatewayCheck) gatewayAPI(namespace string) {
	a := c.Conditions()
	for g := range a.All.Gateways.Values() {
		if (namespace == "" || g.Ref.Namespace == namespace) && !c.Assumptions[g.Ref].Synthesized {
			c.report.Gateways++
			c.gateway(g)
			c.gatewayAnnotations(g)
		}
	}

	for r := range a.All.Routes.Values() {
		if namespace == "" || r.Ref.Namespace == namespace {
			c.report.Routes++
			c.route(r)
			c.objectAnnotations(r.ObjectMeta)
			if namespace != "" {
				c.listenersElsewhere(r)
			}
		}
	}

	for p := range a.All.BackendTLSPolicies.Values() {
		if namespace == "" || p.Ref.Namespace == namespace {
			c.backendPolicy(p)
			c.objectAnnotations(p.ObjectMeta)
		}
	}
}

func (c gatewayCheck) gatewayAnnotations(g *model.Gateway) {
	c.objectAnnotations(g.ObjectMeta)
	c.annotations(g.Ref, infrastructureAnnotations, infrastructureMistakes(g))
	for _, set := range g.ListenerSets {
		c.objectAnnotations(set.ObjectMeta)
	}
}

func (c gatewayCheck) gateway(g *model.Gateway) {
	a := c.Conditions()
	c.unchecked(c.Assumptions[g.Ref].Unchecked...)
	if _, classed := a.All.Classes.Get(g.Class); classed && !g.Served {
		c.unchecked(fmt.Sprintf("%s and its routes, which the controller %s serves", g.Ref, g.Controller))
		return
	}

	if why, advice, certain := a.DiagnoseGatewayStatus(g); why != "" {
		c.found(model.ClassUnserved, severityOf(certain), g.Ref.Kind, g.Ref.ObjectName, "spec.gatewayClassName", why,
			advice...)
		if certain {
			return
		}
	} else if why, advice := a.DiagnoseMissingAddress(g); why != "" && len(g.Ports) > 0 {
		c.found(model.AddressMissing, severityOf(a.IsManaged(g)), g.Ref.Kind, g.Ref.ObjectName, "spec.addresses",
			"it has no address: "+why, advice...)
	}

	if g.Parameters != nil {
		for _, f := range g.Parameters.Findings {
			c.found(f.Code, Note, g.Ref.Kind, g.Ref.ObjectName, "spec.infrastructure.parametersRef", f.Text)
		}
	}

	if s := c.Snapshot.Service(model.GatewayService(g.Ref.ObjectName)); s != nil && a.IsManaged(g) && !c.FromManifests &&
		slices.ContainsFunc(g.Ports, func(p model.GatewayPort) bool { return p.Proxied }) &&
		!s.HasReadyBackend() {
		c.found(model.ClassUnserved, Broken, g.Ref.Kind, g.Ref.ObjectName, "spec.gatewayClassName", "no proxy of its "+
			"class is ready",
			"`minato status` shows the state of the proxies")
	}

	c.listeners(g, g.Listeners)
	for _, s := range g.ListenerSets {
		if refused, ok := cause.FindFalseCondition(s.Conditions, model.Accepted, 0); ok && len(s.Listeners) == 0 {
			c.found(model.ListenerInvalid, Broken, s.Ref.Kind, s.Ref.ObjectName, "spec.parentRef",
				fmt.Sprintf("%s (%s)", refused.Message, refused.Reason),
				fmt.Sprintf("allow its namespace in spec.allowedListeners of %s", g.Ref))
		}
		c.listeners(g, s.Listeners)
	}
}

func (c gatewayCheck) listeners(g *model.Gateway, all []*model.Listener) {
	a := c.Conditions()
	for i, l := range all {
		owner, field := l.Ref.Owner, fmt.Sprintf("spec.listeners[%d]", i)
		c.unchecked(c.Assumptions[facts.ListenerAssumptionKey(l.Ref)].Unchecked...)
		reported, generation := a.ListenerConditions(g, l)
		switch {
		case a.IsThirdPartyListener(g, l):
			c.unchecked(fmt.Sprintf("%s, whose protocol %s only its controller knows", l.Ref, l.Protocol))
		case !l.Valid:
			why, advice := a.DiagnoseListener(g, l)
			c.found(model.ListenerInvalid, Broken, owner.Kind, owner.ObjectName, field, why, advice...)
		case a.UsesReportedStatus(g):
			for _, kind := range []string{model.Accepted, model.ResolvedRefs} {
				if refused, ok := cause.FindFalseCondition(reported, kind, generation); ok {
					c.found(model.ListenerInvalid, severityOf(kind == model.Accepted || !reported.IsTrue(model.Programmed)),
						owner.Kind,
						owner.ObjectName, field, fmt.Sprintf("for listener %s, its controller reports %s", l.Ref.Name,
							cause.FormatCondition(refused, 0)))
					break
				}
			}
		}
	}
}

func (c gatewayCheck) route(r *model.Route) {
	a := c.Conditions()
	before := len(c.report.Findings)
	c.unchecked(c.Assumptions[r.Ref].Unchecked...)
	if len(r.Parents) == 0 {
		c.found(model.RouteDetached, Doubtful, r.Ref.Kind, r.Ref.ObjectName, "spec.parentRefs", cause.NoParentsReason,
			cause.NoParentsAdvice)
	}

	own := false
	for i, p := range r.Parents {
		g := a.All.Gateway(p.Gateway)
		own = own || (g != nil && a.IsManaged(g))
		c.parent(r, p, fmt.Sprintf("spec.parentRefs[%d]", i))
	}

	c.displacements(r)
	for i := 0; r.IsServed() && i < len(r.Rules); i++ {
		c.rule(r, i, own)
	}

	for i, p := range r.Parents { // the status would only repeat another finding
		if why, certain := a.DiagnoseRouteStatus(r, p); why != "" && len(c.report.Findings) == before &&
			len(p.Attachments) > 0 {
			c.found(model.RouteDetached, severityOf(certain), r.Ref.Kind, r.Ref.ObjectName, fmt.Sprintf("spec.parentRefs[%d]",
				i), why)
		}
	}
}

// listenersElsewhere reports a Gateway of another namespace at which the route has only invalid listeners.
func (c gatewayCheck) listenersElsewhere(r *model.Route) {
	for i, p := range r.Parents {
		g := c.Snapshot.GatewayAPI.Gateway(p.Gateway)
		if g == nil || g.Ref.Namespace == r.Ref.Namespace || !c.Gateways().IsManaged(g) {
			continue
		}
		all := slices.DeleteFunc(slices.Clone(g.AllListeners()),
			func(l *model.Listener) bool { return !route.IsAttached(r, l.Ref) })
		if len(all) > 0 && !slices.ContainsFunc(all, func(l *model.Listener) bool { return l.Valid }) {
			why, advice := c.Conditions().DiagnoseListener(g, all[0])
			c.found(model.ListenerInvalid, Broken, r.Ref.Kind, r.Ref.ObjectName, fmt.Sprintf("spec.parentRefs[%d]", i), why,
				advice...)
		}
	}
}

func (c gatewayCheck) parent(r *model.Route, p model.RouteParent, field string) {
	a := c.Conditions()
	g := a.All.Gateway(p.Gateway)
	assumed := c.Assumptions[p.Ref.ObjectRef]
	why, advice := a.DiagnoseAttachment(r, p)
	switch {
	case cause.IsMeshParent(p):
		c.unchecked(fmt.Sprintf("%s at its parent %s, which is no Gateway", r.Ref, p.Ref))
	case assumed.Synthesized:
		c.unchecked(assumed.Unchecked...)
	case why == "" || (g != nil && !g.Served && g.Controller != ""):
	case g != nil && slices.ContainsFunc(g.Listeners, func(l *model.Listener) bool {
		return a.IsThirdPartyListener(g, l)
	}):
		c.unchecked(fmt.Sprintf("%s at %s, whose protocols only its controller knows", r.Ref, p.Ref))
	default:
		accepted := a.APIOnly && a.ParentConditions(r, p).IsTrue(model.Accepted)
		c.found(model.RouteDetached, severityOf(!accepted), r.Ref.Kind, r.Ref.ObjectName, field, "it is not attached: "+
			why, advice...)
	}
}

func (c gatewayCheck) rule(r *model.Route, index int, own bool) {
	a, rule, field := c.Conditions(), r.Rules[index], fmt.Sprintf("spec.rules[%d]", index)
	found := func(code model.Code, s Severity, field, why string, advice ...string) *Entry {
		return c.found(code, s, r.Ref.Kind, r.Ref.ObjectName, field, why, advice...)
	}

	switch {
	case rule.Problem != "" && own:
		found(model.RuleInvalid, Broken, field, fmt.Sprintf("rules[%d] cannot be applied: %s", index, rule.Problem))
	case rule.Problem != "":
		c.unchecked(fmt.Sprintf("rules[%d] of %s, which minato could not apply: %s", index, r.Ref, rule.Problem))
	case rule.Auth != nil && !c.FromManifests && c.RoutePlan("").AuthFailure(&rule) != "":
		found(model.AuthUnreachable, Broken, field+".filters", c.RoutePlan("").AuthFailure(&rule))
	case len(rule.Backends) == 0 && rule.Policy.Redirect == nil && len(c.Assumptions[r.Ref].Unchecked) == 0:
		found(model.RuleInvalid, Doubtful, field, fmt.Sprintf("rules[%d] has neither a backend nor a redirect", index))
	}

	for i, m := range rule.Matches {
		if d, _ := cause.DiagnoseLiteralPattern(r.Ref, m.Path, m.Type); d.Text != "" && r.Ref.Kind == model.KindHTTPRoute {
			found(model.PathLiteral, Doubtful, fmt.Sprintf("%s.matches[%d].path", field, i), d.Text, d.Fix)
		}
	}

	for i, b := range rule.Backends {
		at := fmt.Sprintf("%s.backendRefs[%d]", field, i)
		switch unknown := a.UnknownBackendReason(own, b); {
		case unknown != "":
			c.unchecked(fmt.Sprintf("backend %s of %s: %s", route.BackendName(b), r.Ref, unknown))
		case b.Problem != nil:
			why, advice := a.DiagnoseBackend(r.Ref, b)
			found(b.Problem.Code, severityOf(b.Weight > 0), at, why, advice...).Cause = b.Problem.Cause
		// in manifests, one mistake should have one finding
		case b.Weight > 0 && c.broken[b.Service] != "" && !c.FromManifests:
			found(model.BackendNotReady, Broken, at, fmt.Sprintf("its backend is Service %s, and %s", b.Service,
				c.broken[b.Service]))
		case b.Weight > 0:
			c.closedBackend(r.Ref, at, b.Service, route.RouteBackendPort(c.Snapshot, b), own)
			if own && (r.Ref.Kind == model.KindHTTPRoute || r.Ref.Kind == model.KindGRPCRoute) {
				c.backendProtocol(r.Ref, at, explain.Hop{
					Sender:   explain.SenderGateway,
					Protocol: cause.UpstreamProtocol(b.Upstream),
				},
					c.Snapshot.Service(b.Service), route.RouteBackendPort(c.Snapshot, b))
			}
		}
	}

	for _, m := range rule.Mirrors {
		if m.Backend.Problem != nil && a.UnknownBackendReason(own, m.Backend) == "" {
			why, advice := a.DiagnoseBackend(r.Ref, m.Backend)
			found(m.Backend.Problem.Code, Doubtful, field+".filters", "its mirror gets nothing: "+why,
				advice...).Cause = m.Backend.Problem.Cause
		}
	}
}

// displacements reports the TCP and UDP listeners at which an older route gets the connections.
func (c gatewayCheck) displacements(r *model.Route) {
	var lost [][2]string
	used := false
	for _, p := range r.Parents {
		for _, at := range p.Attachments {
			g := c.Snapshot.GatewayAPI.Gateway(p.Gateway)
			for _, l := range g.AllListeners() {
				used = used || g.ForwardingRoute(l) == r.Ref
				// The listeners of a Gateway that is made up are guesses.
				why, advice := cause.DiagnoseListenerConflict(r, g, l)
				if why != "" && l.Ref == at.Listener && !c.Assumptions[l.Ref.Owner].Synthesized &&
					!slices.Contains(lost, [2]string{why, advice}) {
					lost = append(lost, [2]string{why, advice})
				}
			}
		}
	}

	for _, one := range lost {
		c.found(model.PathTaken, severityOf(!used), r.Ref.Kind, r.Ref.ObjectName, "spec.parentRefs", "it "+one[0], one[1])
	}
}

func (c gatewayCheck) backendPolicy(p *model.BackendTLSPolicy) {
	a := c.Conditions()
	why, field, advice := a.DiagnoseBackendPolicy(p)
	if why == "" {
		return
	}

	accepted, _ := p.Conditions.Get(model.Accepted)
	own := slices.ContainsFunc(p.Ancestors, func(n model.ObjectName) bool {
		g := a.All.Gateway(n)
		return g != nil && a.IsManaged(g)
	})
	if accepted.Reason == "TargetNotFound" {
		why += ", so it does not turn on TLS for that target"
	}

	// After a conflict, the older policy protects the backend.
	c.found(model.PolicyInvalid, severityOf(own && !accepted.True && accepted.Reason != "Conflicted"), p.Ref.Kind,
		p.Ref.ObjectName, field,
		"it "+why, advice...)
}
