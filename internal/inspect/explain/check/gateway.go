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

// checkGatewayAPI checks the Gateways, routes and BackendTLSPolicies in a namespace, or in all namespaces if it is "".
func (c gatewayCheck) checkGatewayAPI(namespace string) {
	api := c.Conditions()
	for g := range api.API.Gateways.Values() {
		if (namespace == "" || g.Ref.Namespace == namespace) && !c.Assumptions[g.Ref].Synthesized {
			c.report.Gateways++
			c.checkGateway(g)
			c.checkGatewayAnnotations(g)
		}
	}

	c.checkHiddenRules(namespace)
	for r := range api.API.Routes.Values() {
		if namespace == "" || r.Ref.Namespace == namespace {
			c.report.Routes++
			c.checkRoute(r)
			c.checkIgnoredSettings(r.ObjectMeta)
			if namespace != "" {
				c.checkCrossNamespaceListeners(r)
			}
		}
	}

	for p := range api.API.BackendTLSPolicies.Values() {
		if namespace == "" || p.Ref.Namespace == namespace {
			c.checkBackendTLSPolicy(p)
			c.checkIgnoredSettings(p.ObjectMeta)
		}
	}
}

// checkHiddenRules reports the routes in a namespace that hide a protected rule, or have one that is hidden.
func (c gatewayCheck) checkHiddenRules(namespace string) {
	type entry struct {
		route   model.ObjectRef
		finding model.Finding
	}

	seen := map[entry]bool{} // a route can be on several listeners, and have both rules
	for g := range c.Snapshot.GatewayAPI.Gateways.Values() {
		for route, f := range c.RoutePlan("").HiddenRouteRules(g) {
			if !seen[entry{route, f}] && (namespace == "" || route.Namespace == namespace) {
				c.addFinding(f.Code, Doubtful, route.Kind, route.ObjectName, "spec.rules", f.Text, f.Fix)
			}
			seen[entry{route, f}] = true
		}
	}
}

func (c gatewayCheck) checkGatewayAnnotations(g *model.Gateway) {
	c.checkIgnoredSettings(g.ObjectMeta)
	c.reportAnnotationErrors(g.Ref, infrastructureAnnotationsField, infrastructureAnnotationErrors(g))
	for _, set := range g.ListenerSets {
		c.checkIgnoredSettings(set.ObjectMeta)
	}
}

// checkGateway checks a Gateway's class, address, proxies and listeners. It skips another controller's Gateway.
func (c gatewayCheck) checkGateway(g *model.Gateway) {
	diagnostics := c.Conditions()
	c.addUnchecked(c.Assumptions[g.Ref].Unchecked...)
	if _, classExists := diagnostics.API.Classes.Get(g.Class); classExists && !g.Served {
		c.addUnchecked(fmt.Sprintf("%s and its routes, which the controller %s serves", g.Ref, g.Controller))
		return
	}

	// If minato's Gateway has a Service without an address, its status says only that, and the Service says why.
	noAddress, addressAdvice := diagnostics.DiagnoseMissingAddress(g)
	lacksAddress := noAddress != "" && len(g.Ports) > 0
	serviceKnowsWhy := lacksAddress && diagnostics.IsManaged(g) && diagnostics.ProxyService(g) != nil

	if why, advice, certain := diagnostics.DiagnoseGatewayStatus(g); certain || (why != "" && !serviceKnowsWhy) {
		c.addFinding(model.ClassUnserved, brokenOrDoubtful(certain), g.Ref.Kind, g.Ref.ObjectName,
			"spec.gatewayClassName", why,
			advice...)
		if certain {
			return
		}
	} else if lacksAddress {
		c.addFinding(model.AddressMissing, brokenOrDoubtful(diagnostics.IsManaged(g)), g.Ref.Kind,
			g.Ref.ObjectName, "spec.addresses",
			"it has no address: "+noAddress, addressAdvice...)
	}

	if g.Parameters != nil {
		for _, f := range g.Parameters.Findings {
			c.addFinding(f.Code, Note, g.Ref.Kind, g.Ref.ObjectName, "spec.infrastructure.parametersRef", f.Text)
		}
	}

	svc := c.Snapshot.Service(model.GatewayService(g.Ref.ObjectName))
	needsProxy := slices.ContainsFunc(g.Ports, func(p model.GatewayPort) bool { return p.Proxied })
	if svc != nil && diagnostics.IsManaged(g) && !c.FromManifests && needsProxy && !svc.HasReadyBackend() {
		c.addFinding(model.ClassUnserved, Broken, g.Ref.Kind, g.Ref.ObjectName, "spec.gatewayClassName",
			"no proxy of its class is ready", "`minato status` shows the state of the proxies")
	}

	c.checkListeners(g, g.Listeners)
	// A ListenerSet that the Gateway rejects has no listeners to check, so report the rejection itself.
	for _, s := range g.ListenerSets {
		if rejection, ok := cause.FindFalseCondition(s.Conditions, model.Accepted, 0); ok && len(s.Listeners) == 0 {
			c.addFinding(model.ListenerInvalid, Broken, s.Ref.Kind, s.Ref.ObjectName, "spec.parentRef",
				fmt.Sprintf("%s (%s)", rejection.Message, rejection.Reason),
				fmt.Sprintf("allow its namespace in spec.allowedListeners of %s", g.Ref))
		}
		c.checkListeners(g, s.Listeners)
	}
}

// checkListeners reports the listeners of Gateway g that are invalid, or that their controller reports as faulty.
func (c gatewayCheck) checkListeners(g *model.Gateway, listeners []*model.Listener) {
	diagnostics := c.Conditions()
	for i, l := range listeners {
		owner := l.Ref.Owner
		field := fmt.Sprintf("spec.listeners[%d]", i)
		c.addUnchecked(c.Assumptions[facts.ListenerAssumptionKey(l.Ref)].Unchecked...)
		reported, generation := diagnostics.ListenerConditions(g, l)

		var plan *route.Plan // the endpoints of manifests are made up, so do not check them
		if len(l.Auth) > 0 && !c.FromManifests {
			plan = c.RoutePlan("")
		}
		authFailure := diagnostics.DiagnoseListenerAuth(g, l, plan)

		switch {
		case diagnostics.IsThirdPartyListener(g, l):
			c.addUnchecked(fmt.Sprintf("%s, whose protocol %s only its controller knows", l.Ref, l.Protocol))
		case !l.Valid:
			why, advice := diagnostics.DiagnoseListener(g, l)
			c.addFinding(model.ListenerInvalid, Broken, owner.Kind, owner.ObjectName, field, why, advice...)
		case authFailure != "":
			c.addFinding(model.AuthUnreachable, Broken, owner.Kind, owner.ObjectName, field+".filters",
				fmt.Sprintf("the requests of listener %s get error 500: %s", l.Ref.Name, authFailure))
		case diagnostics.UsesReportedStatus(g):
			// The listener looks valid to minato. Report the first of these conditions that its controller set to false.
			for _, conditionType := range []string{model.Accepted, model.ResolvedRefs} {
				if falseCondition, ok := cause.FindFalseCondition(reported, conditionType, generation); ok {
					// A listener with unresolved references may still work, if it is Programmed.
					isBroken := conditionType == model.Accepted || !reported.IsTrue(model.Programmed)
					reason := fmt.Sprintf("for listener %s, its controller reports %s", l.Ref.Name,
						cause.FormatCondition(falseCondition, 0))
					c.addFinding(model.ListenerInvalid, brokenOrDoubtful(isBroken), owner.Kind, owner.ObjectName, field, reason)
					break
				}
			}
		}
	}
}

// checkRoute checks a route's parents and rules, and the status that controllers wrote for it.
func (c gatewayCheck) checkRoute(r *model.Route) {
	diagnostics := c.Conditions()
	findingsBefore := len(c.report.Findings)
	c.addUnchecked(c.Assumptions[r.Ref].Unchecked...)
	if len(r.Parents) == 0 {
		c.addFinding(model.RouteDetached, Doubtful, r.Ref.Kind, r.Ref.ObjectName, "spec.parentRefs", cause.NoParentsReason,
			cause.NoParentsAdvice)
	}

	servedByMinato := false
	for i, p := range r.Parents {
		g := diagnostics.API.Gateway(p.Gateway)
		servedByMinato = servedByMinato || (g != nil && diagnostics.IsManaged(g))
		c.checkParent(r, p, fmt.Sprintf("spec.parentRefs[%d]", i))
		c.checkOpenListeners(r, p, fmt.Sprintf("spec.parentRefs[%d]", i))
	}

	c.checkListenerConflicts(r)
	if r.IsServed() {
		for i := range r.Rules {
			c.checkRule(r, i, servedByMinato)
		}
	}

	// Report a bad route status only if nothing else is wrong with the route. Otherwise the status adds nothing.
	for i, p := range r.Parents {
		reason, certain := diagnostics.DiagnoseRouteStatus(r, p)
		if reason != "" && len(c.report.Findings) == findingsBefore && len(p.Attachments) > 0 {
			field := fmt.Sprintf("spec.parentRefs[%d]", i)
			c.addFinding(model.RouteDetached, brokenOrDoubtful(certain), r.Ref.Kind, r.Ref.ObjectName, field, reason)
		}
	}
}

// checkCrossNamespaceListeners reports a route that is attached only to invalid listeners of a Gateway in another
// namespace.
func (c gatewayCheck) checkCrossNamespaceListeners(r *model.Route) {
	for i, p := range r.Parents {
		g := c.Snapshot.GatewayAPI.Gateway(p.Gateway)
		if g == nil || g.Ref.Namespace == r.Ref.Namespace || !c.Gateways().IsManaged(g) {
			continue
		}

		attached := slices.DeleteFunc(slices.Clone(g.AllListeners()),
			func(l *model.Listener) bool { return !route.IsAttached(r, l.Ref) })
		if len(attached) > 0 && !slices.ContainsFunc(attached, func(l *model.Listener) bool { return l.Valid }) {
			why, advice := c.Conditions().DiagnoseListener(g, attached[0])
			c.addFinding(model.ListenerInvalid, Broken, r.Ref.Kind, r.Ref.ObjectName, fmt.Sprintf("spec.parentRefs[%d]", i), why,
				advice...)
		}
	}
}

// checkParent reports a route that is not attached to its parent p. field is the path of that parentRef.
func (c gatewayCheck) checkParent(r *model.Route, p model.RouteParent, field string) {
	diagnostics := c.Conditions()
	g := diagnostics.API.Gateway(p.Gateway)
	assumed := c.Assumptions[p.Ref.ObjectRef]
	reason, advice := diagnostics.DiagnoseAttachment(r, p)
	isThirdParty := func(l *model.Listener) bool { return diagnostics.IsThirdPartyListener(g, l) }

	switch {
	case cause.IsMeshParent(p):
		c.addUnchecked(fmt.Sprintf("%s at its parent %s, which is no Gateway", r.Ref, p.Ref))
	case assumed.Synthesized: // the parent was not read, so minato made up a stand-in
		c.addUnchecked(assumed.Unchecked...)
	case reason == "" || (g != nil && !g.Served && g.Controller != ""):
		// The route is attached, or its Gateway belongs to another controller.
	case g != nil && slices.ContainsFunc(g.Listeners, isThirdParty):
		c.addUnchecked(fmt.Sprintf("%s at %s, whose protocols only its controller knows", r.Ref, p.Ref))
	default:
		// If the route's status says Accepted, minato's conclusion may be wrong, so the finding is only Doubtful.
		accepted := diagnostics.APIOnly && diagnostics.ParentConditions(r, p).IsTrue(model.Accepted)
		c.addFinding(model.RouteDetached, brokenOrDoubtful(!accepted), r.Ref.Kind, r.Ref.ObjectName, field,
			"it is not attached: "+reason, advice...)
	}
}

// checkOpenListeners reports a parentRef that attaches a route both to a listener that identifies its clients and to
// one that does not. The Gateway API demands that of a parentRef without a sectionName.
func (c gatewayCheck) checkOpenListeners(r *model.Route, p model.RouteParent, field string) {
	g := c.Snapshot.GatewayAPI.Gateway(p.Gateway)
	reliesOnListener := func(rule model.RouteRule) bool { return len(rule.Backends) > 0 && !rule.IsProtected() }
	if len(p.Attachments) < 2 || !slices.ContainsFunc(r.Rules, reliesOnListener) {
		return
	}

	var protected, open []*model.Listener
	for _, l := range g.AllListeners() {
		isAttached := slices.ContainsFunc(p.Attachments, func(a model.Attachment) bool { return a.Listener == l.Ref })
		switch {
		case !isAttached || !l.Valid:
		case len(l.Auth) > 0 || (l.ClientValidation != nil && !l.ClientValidation.Optional):
			protected = append(protected, l)
		default:
			open = append(open, l)
		}
	}

	if len(protected) > 0 && len(open) > 0 {
		c.addFinding(model.ProtectionWeak, Doubtful, r.Ref.Kind, r.Ref.ObjectName, field,
			fmt.Sprintf("clients can bypass the login or mTLS of listener %s at listener %s", protected[0].Ref.Name,
				open[0].Ref.Name),
			fmt.Sprintf("add `sectionName: %s` to the parentRef", protected[0].Ref.Name))
	}
}

// checkRule checks one rule of a route, with its matches, backends and mirrors. managed says whether minato serves one
// of the route's Gateways.
func (c gatewayCheck) checkRule(r *model.Route, index int, managed bool) {
	diagnostics := c.Conditions()
	rule := r.Rules[index]
	field := fmt.Sprintf("spec.rules[%d]", index)
	addFinding := func(code model.Code, s Severity, field, why string, advice ...string) *Entry {
		return c.addFinding(code, s, r.Ref.Kind, r.Ref.ObjectName, field, why, advice...)
	}

	switch {
	case rule.Problem != "" && (managed || rule.HasProtectionFilter()):
		addFinding(model.RuleInvalid, Broken, field, fmt.Sprintf("rules[%d] cannot be applied: %s", index, rule.Problem))
	case rule.Problem != "":
		c.addUnchecked(fmt.Sprintf("rules[%d] of %s, which minato could not apply: %s", index, r.Ref, rule.Problem))
	case rule.Auth != nil && !c.FromManifests && c.RoutePlan("").AuthFailure(&rule) != "":
		addFinding(model.AuthUnreachable, Broken, field+".filters", c.RoutePlan("").AuthFailure(&rule))
	case len(rule.Backends) == 0 && rule.Policy.Redirect == nil && len(c.Assumptions[r.Ref].Unchecked) == 0:
		addFinding(model.RuleInvalid, Doubtful, field, fmt.Sprintf("rules[%d] has neither a backend nor a redirect", index))
	}

	for i, m := range rule.Matches {
		if d, _ := cause.DiagnoseLiteralPattern(r.Ref, m.Path, m.Type); d.Text != "" && r.Ref.Kind == model.KindHTTPRoute {
			addFinding(model.PathLiteral, Doubtful, fmt.Sprintf("%s.matches[%d].path", field, i), d.Text, d.Fix)
		}
	}

	for i, b := range rule.Backends {
		backendField := fmt.Sprintf("%s.backendRefs[%d]", field, i)
		switch unknown := diagnostics.UnknownBackendReason(managed, b); {
		case unknown != "":
			c.addUnchecked(fmt.Sprintf("backend %s of %s: %s", route.BackendName(b), r.Ref, unknown))
		case b.Problem != nil:
			why, advice := diagnostics.DiagnoseBackend(r.Ref, b)
			// A backend with weight 0 gets no traffic, so its problem is only Doubtful.
			entry := addFinding(b.Problem.Code, brokenOrDoubtful(b.Weight > 0), backendField, why, advice...)
			entry.Cause = b.Problem.Cause
		// The backend's Service has no usable endpoint. In manifests, only the Service gets a finding for that.
		case b.Weight > 0 && c.noBackendReasons[b.Service] != "" && !c.FromManifests:
			addFinding(model.BackendNotReady, Broken, backendField, fmt.Sprintf("its backend is Service %s, and %s", b.Service,
				c.noBackendReasons[b.Service]))
		case b.Weight > 0:
			port := route.RouteBackendPort(c.Snapshot, b)
			c.checkBackendPolicies(r.Ref, backendField, b.Service, port, managed)
			if managed && (r.Ref.Kind == model.KindHTTPRoute || r.Ref.Kind == model.KindGRPCRoute) {
				hop := explain.Hop{Sender: explain.SenderGateway, Protocol: cause.UpstreamProtocol(b.Upstream)}
				c.checkBackendProtocol(r.Ref, backendField, hop, c.Snapshot.Service(b.Service), port)
			}
		}
	}

	for _, m := range rule.Mirrors {
		if m.Backend.Problem != nil && diagnostics.UnknownBackendReason(managed, m.Backend) == "" {
			why, advice := diagnostics.DiagnoseBackend(r.Ref, m.Backend)
			entry := addFinding(m.Backend.Problem.Code, Doubtful, field+".filters", "its mirror gets nothing: "+why, advice...)
			entry.Cause = m.Backend.Problem.Cause
		}
	}
}

// checkListenerConflicts reports the TCP and UDP listeners on which route r loses all connections to an older route.
func (c gatewayCheck) checkListenerConflicts(r *model.Route) {
	type conflict struct{ reason, advice string }
	var conflicts []conflict
	getsTraffic := false
	for _, p := range r.Parents {
		for _, attachment := range p.Attachments {
			g := c.Snapshot.GatewayAPI.Gateway(p.Gateway)
			for _, l := range g.AllListeners() {
				getsTraffic = getsTraffic || g.ForwardingRoute(l) == r.Ref

				reason, advice := cause.DiagnoseListenerConflict(r, g, l)
				// Ignore a Gateway that was not read: minato made up its listeners, so a conflict on them proves nothing.
				if reason == "" || l.Ref != attachment.Listener || c.Assumptions[l.Ref.Owner].Synthesized {
					continue
				}
				if !slices.Contains(conflicts, conflict{reason, advice}) {
					conflicts = append(conflicts, conflict{reason, advice})
				}
			}
		}
	}

	// The route is broken only if no other listener forwards connections to it.
	for _, conflict := range conflicts {
		c.addFinding(model.PathTaken, brokenOrDoubtful(!getsTraffic), r.Ref.Kind, r.Ref.ObjectName, "spec.parentRefs",
			"it "+conflict.reason, conflict.advice)
	}
}

// checkBackendTLSPolicy reports a BackendTLSPolicy that has a problem.
func (c gatewayCheck) checkBackendTLSPolicy(p *model.BackendTLSPolicy) {
	diagnostics := c.Conditions()
	reason, field, advice := diagnostics.DiagnoseBackendPolicy(p)
	if reason == "" {
		return
	}

	accepted, _ := p.Conditions.Get(model.Accepted)
	managed := slices.ContainsFunc(p.Ancestors, func(n model.ObjectName) bool {
		g := diagnostics.API.Gateway(n)
		return g != nil && diagnostics.IsManaged(g)
	})
	if accepted.Reason == "TargetNotFound" {
		reason += ", so it does not turn on TLS for that target"
	}

	// "Conflicted" breaks nothing: an older BackendTLSPolicy has the same target, and still configures TLS for it.
	isBroken := managed && !accepted.True && accepted.Reason != "Conflicted"
	c.addFinding(model.PolicyInvalid, brokenOrDoubtful(isBroken), p.Ref.Kind, p.Ref.ObjectName,
		field, "it "+reason, advice...)
}
