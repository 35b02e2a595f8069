package trace

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
	"minato/internal/route"
)

const readController = "read the log of the Gateway's controller"

// accepted ends the explanation and returns false if the Gateway or the listener is certainly not served.
func (p passage) accepted() bool {
	if p.api.UsesReportedStatus(p.g) {
		p.quote(p.g.Ref, p.api.ReportedStatus(p.g.Ref).Conditions, p.g.Generation, model.Accepted, model.Programmed)
	}

	why, advice, certain := p.api.DiagnoseGatewayStatus(p.g)
	if certain {
		p.r.Refuse(model.ClassUnserved, "%s", why)
		p.r.Advice = append(p.r.Advice, advice...)
		p.r.SetRootCause(model.Finding{Fix: cmp.Or(cmp.Or(advice...), "correct "+p.g.Ref.String())})
		return false
	}

	p.r.AddDoubt(model.ClassUnserved.Finding(why, ""), advice...)
	if why != "" {
		p.r.Fix = cmp.Or(p.r.Fix, readController)
	}
	if p.l == nil || !p.api.UsesReportedStatus(p.g) {
		return true
	}

	all, generation := p.api.ListenerConditions(p.g, p.l)
	for _, kind := range []string{model.Accepted, model.ResolvedRefs, model.Programmed} {
		if c, refused := cause.FindFalseCondition(all, kind, generation); refused {
			p.quote(p.l.Ref, all, generation, kind)
			why := fmt.Sprintf("the controller of %s reports %s", p.l.Ref, cause.FormatCondition(c, 0))
			if kind == model.Accepted || (kind == model.ResolvedRefs && !all.IsTrue(model.Programmed)) {
				p.r.Refuse(model.ListenerInvalid, "%s", why)
				p.r.SetRootCause(model.Finding{Fix: "correct " + p.l.Ref.String()})
				return false
			}
			p.r.AddDoubtWithoutAdvice(model.ListenerInvalid.Finding(why, readController))
		}
	}
	return true
}

// quote adds the conditions that decide whether an object works.
func (p passage) quote(of fmt.Stringer, all model.Conditions, generation int64, kinds ...string) {
	for _, kind := range kinds {
		if c, ok := all.Get(kind); ok && (!c.True || kind == model.Accepted || !cause.IsCurrent(c, generation)) {
			p.path.ReportedConditions = append(p.path.ReportedConditions,
				fmt.Sprintf("%s: %s", of, cause.FormatCondition(c, generation)))
		}
	}
}

// routeReported compares the calculation with the status of the route that has the rule.
func (p passage) routeReported(r *model.Route) {
	if !p.api.UsesReportedStatus(p.g) {
		return
	}

	for _, parent := range r.Parents {
		if !route.IsAttached(&model.Route{Parents: []model.RouteParent{parent}}, p.l.Ref) {
			continue
		}

		all := p.api.ParentConditions(r, parent)
		p.quote(r.Ref, all, r.Generation, model.Accepted, model.ResolvedRefs)
		switch why, certain := p.api.DiagnoseRouteStatus(r, parent); {
		case certain:
			p.r.Refuse(model.RouteDetached, "%s: %s", r.Ref, why)
			p.r.SetRootCause(model.Finding{Fix: "correct " + r.Ref.String()})
			p.r.HTTP.Backends = nil
			p.r.HTTP.Excluded = nil
			p.parts = nil
		case why != "":
			p.r.AddDoubtWithoutAdvice(model.RouteDetached.Finding(r.Ref.String()+": "+why, readController))
		}
		return
	}
}

// backendPolicies adds the faulty BackendTLSPolicies that are meant for a backend.
func (p passage) backendPolicies(b model.RouteBackend) {
	if p.l.Passthrough || !p.l.Protocol.IsProxied() || b.Problem != nil { // the backend's problem names an invalid policy
		return
	}

	for policy := range p.api.All.BackendTLSPolicies.Values() {
		why, _, advice := p.api.DiagnoseBackendPolicy(policy)
		if why == "" || !p.api.PolicyTargetsBackend(policy, b) {
			continue
		}

		why = policy.Ref.String() + " " + why
		if b.Upstream.Trust == nil {
			why = fmt.Sprintf("%s gets the traffic without TLS, because %s", route.BackendName(b), why)
		}

		p.r.AddDoubt(model.PolicyInvalid.Finding(why, ""), slices.DeleteFunc(advice,
			func(text string) bool { return slices.Contains(p.r.Advice, text) })...)
		if p.r.Doubt == why && !p.r.Fails() {
			p.r.Fix = cmp.Or(p.r.Fix, "correct "+policy.Ref.String())
		} else if p.r.Doubt != why && !slices.Contains(p.r.Notes, why) {
			p.r.Notef("%s", why)
		}
	}
}

// endDisplaced ends the explanation and returns true if the question names a route that gets no connections.
func (p passage) endDisplaced() bool {
	why, advice := cause.DiagnoseListenerConflict(p.to.Route, p.g, p.l)
	if why == "" {
		return false
	}
	p.r.Refuse(model.PathTaken, "%s %s", p.to.Route.Ref, why)
	// those were of the older route
	p.r.Backends = nil
	p.r.Excluded = nil
	p.r.Doubt = ""
	p.r.Advice = []string{advice}
	return true
}

// notAttached lists the routes that may be meant for the connection, and that the listener does not have.
func (p passage) notAttached() {
	host := p.to.Host()
	for r := range p.api.All.Routes.Values() {
		if p.l != nil && route.IsAttached(r, p.l.Ref) {
			continue
		}
		named := cause.HasHost(r, host) || r == p.to.Route
		if !named && (len(r.Hostnames) > 0 || (p.l != nil && !slices.Contains(p.l.Protocol.RouteKinds(), r.Ref.Kind))) {
			continue
		}
		p.addNotAttached(r, func(parent model.RouteParent) bool {
			return named || parent.Gateway == p.g.Ref.ObjectName || (!parent.Served && parent.Ref.Name == p.g.Ref.Name)
		})
		if p.path.Route == "" && named {
			p.attachedElsewhere(r)
		}
	}

	if p.path.HasListener && p.path.Route == "" && p.r.Verdict != explain.Delivered && len(p.r.Advice) == 0 {
		_, p.r.Advice = p.api.Hostnames(host)
		if len(p.r.Advice) == 0 {
			p.r.Advise("%s", p.KubectlAdvice("`kubectl get %s -A` lists all routes for such a listener",
				resourcesFor(p.l.Protocol)))
		}
	}
}

func resourcesFor(p model.ListenerProtocol) string {
	return strings.ToLower(strings.Join(p.RouteKinds(), "s,")) + "s"
}

// attachedElsewhere advises on a route for the host that other listeners of the Gateway have.
func (p passage) attachedElsewhere(r *model.Route) {
	var others []string
	for _, l := range p.g.AllListeners() {
		if route.IsAttached(r, l.Ref) {
			others = append(others, route.DescribeListener(l))
		}
	}
	if len(others) > 0 && len(p.r.Advice) < explain.MaxAdvice {
		cause := fmt.Sprintf("%s is attached only to the listener %s", r.Ref, strings.Join(others, " and "))
		p.r.Advise("%s", cause)
		if p.r.Fails() {
			p.r.SetRootCause(model.RouteDetached.Finding(cause, "connect to that listener, or add this one to the parentRefs"))
		}
	}
}

// addNotAttached adds those parents of a route that have not taken it, and that the user may have meant.
func (t *trace) addNotAttached(r *model.Route, meant func(model.RouteParent) bool) {
	path := t.r.Gateway
	add := func(parent, why string, advice ...string) {
		path.NotAttached = append(path.NotAttached, explain.UnattachedRoute{
			Route:  r.Ref.String(),
			Parent: parent,
			Reason: why,
		})
		if t.r.Fails() && path.Route == "" && (path.HasListener || path.Name == "") {
			t.r.SetRootCause(model.RouteDetached.Findingf("%s is not attached: %s", r.Ref, why).Fixf("%s", cmp.Or(advice...)))
		}
		for _, text := range advice {
			if !slices.Contains(t.r.Advice, text) && len(path.NotAttached) <= explain.MaxAdvice {
				t.r.Advise("%s", text)
			}
		}
	}
	if len(r.Parents) == 0 && meant(model.RouteParent{}) {
		add("", cause.NoParentsReason, cause.NoParentsAdvice)
	}

	for _, parent := range r.Parents {
		if why, advice := t.Conditions().DiagnoseAttachment(r, parent); why != "" && meant(parent) {
			add(parent.Ref.String(), why, advice...)
			t.assumptions(parent.Ref.ObjectRef)
			if c, ok := t.Conditions().ParentConditions(r, parent).Get(model.Accepted); ok && t.APIOnly {
				path.ReportedConditions = append(path.ReportedConditions,
					fmt.Sprintf("%s: %s", r.Ref, cause.FormatCondition(c, r.Generation)))
				if c.True {
					t.contradiction = fmt.Sprintf("the controller reports that it has accepted %s", r.Ref)
				}
			}
		}
	}
}

// toOrphans ends a connection that is meant for routes without a served Gateway. It returns false if there are none.
func (t *trace) toOrphans() bool {
	t.r.Gateway = &explain.GatewayPath{}
	for r := range t.Snapshot.GatewayAPI.Routes.Values() {
		if r == t.to.Route || (t.to.Route == nil && cause.HasHost(r, t.to.Host())) {
			t.addNotAttached(r, func(p model.RouteParent) bool { return r == t.to.Route || !cause.IsMeshParent(p) })
		}
	}
	all := t.r.Gateway.NotAttached
	if len(all) == 0 {
		t.r.Gateway = nil
		return false
	}
	t.r.Refuse(model.RouteDetached, "nothing serves %s: %s", all[0].Route, all[0].Reason)
	return true
}
