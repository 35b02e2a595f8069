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

const readControllerLogAdvice = "read the log of the Gateway's controller"

// checkAccepted checks the status of the Gateway and the listener. If one of them is certainly not served, it refuses
// the connection and returns false.
func (gt gatewayTrace) checkAccepted() bool {
	if gt.conditions.UsesReportedStatus(gt.gateway) {
		reported := gt.conditions.ReportedStatus(gt.gateway.Ref).Conditions
		gt.recordConditions(gt.gateway.Ref, reported, gt.gateway.Generation, model.Accepted, model.Programmed)
	}

	why, advice, certain := gt.conditions.DiagnoseGatewayStatus(gt.gateway)
	if certain {
		gt.result.Refuse(model.ClassUnserved, "%s", why)
		gt.result.Advice = append(gt.result.Advice, advice...)
		gt.result.SetRootCause(model.Finding{Fix: cmp.Or(cmp.Or(advice...), "correct "+gt.gateway.Ref.String())})
		return false
	}

	gt.result.AddDoubt(model.ClassUnserved.Finding(why, ""), advice...)
	if why != "" {
		gt.result.Fix = cmp.Or(gt.result.Fix, readControllerLogAdvice)
	}
	if gt.listener == nil || !gt.conditions.UsesReportedStatus(gt.gateway) {
		return true
	}

	conditions, generation := gt.conditions.ListenerConditions(gt.gateway, gt.listener)
	for _, kind := range []string{model.Accepted, model.ResolvedRefs, model.Programmed} {
		c, isFalse := cause.FindFalseCondition(conditions, kind, generation)
		if !isFalse {
			continue
		}

		gt.recordConditions(gt.listener.Ref, conditions, generation, kind)
		why := fmt.Sprintf("the controller of %s reports %s", gt.listener.Ref, cause.FormatCondition(c, 0))
		// These two cases mean that the listener certainly does not work. Other false conditions only raise a doubt.
		if kind == model.Accepted || (kind == model.ResolvedRefs && !conditions.IsTrue(model.Programmed)) {
			gt.result.Refuse(model.ListenerInvalid, "%s", why)
			gt.result.SetRootCause(model.Finding{Fix: "correct " + gt.listener.Ref.String()})
			return false
		}
		gt.result.AddDoubtWithoutAdvice(model.ListenerInvalid.Finding(why, readControllerLogAdvice))
	}
	return true
}

// recordConditions copies an object's status conditions of the given types into the result. It omits those that are
// true and up to date, except for Accepted.
func (gt gatewayTrace) recordConditions(
	object fmt.Stringer, conditions model.Conditions, generation int64, kinds ...string,
) {
	for _, kind := range kinds {
		if c, ok := conditions.Get(kind); ok && (!c.True || kind == model.Accepted ||
			!cause.IsConditionCurrent(c, generation)) {
			gt.path.ReportedConditions = append(gt.path.ReportedConditions,
				fmt.Sprintf("%s: %s", object, cause.FormatCondition(c, generation)))
		}
	}
}

// checkRouteStatus checks the status that the controller reports for the matched route. If the controller has rejected
// the route, that overrides the computed verdict.
func (gt gatewayTrace) checkRouteStatus(r *model.Route) {
	if !gt.conditions.UsesReportedStatus(gt.gateway) {
		return
	}

	for _, parent := range r.Parents {
		if !route.IsAttached(&model.Route{Parents: []model.RouteParent{parent}}, gt.listener.Ref) {
			continue
		}

		conditions := gt.conditions.ParentConditions(r, parent)
		gt.recordConditions(r.Ref, conditions, r.Generation, model.Accepted, model.ResolvedRefs)
		why, certain := gt.conditions.DiagnoseRouteStatus(r, parent)
		switch {
		case certain:
			gt.result.Refuse(model.RouteDetached, "%s: %s", r.Ref, why)
			gt.result.SetRootCause(model.Finding{Fix: "correct " + r.Ref.String()})
			gt.result.HTTP.Backends = nil
			gt.result.HTTP.Excluded = nil
			gt.backendGroups = nil
		case why != "":
			gt.result.AddDoubtWithoutAdvice(model.RouteDetached.Finding(r.Ref.String()+": "+why, readControllerLogAdvice))
		}
		return
	}
}

// noteIgnoredLimits notes the policies of other implementations that would limit the requests of a route.
func (gt gatewayTrace) noteIgnoredLimits(r *model.Route) {
	limits := slices.Concat(gt.gateway.IgnoredLimits(), r.IgnoredLimits())
	for _, set := range gt.gateway.ListenerSets {
		if set.Ref == gt.listener.Ref.Owner {
			limits = append(limits, set.IgnoredLimits()...)
		}
	}
	for _, finding := range limits {
		gt.result.Notef("%s", finding.Text)
	}
}

// checkBackendTLSPolicies adds a doubt for each faulty BackendTLSPolicy that targets a backend.
func (gt gatewayTrace) checkBackendTLSPolicies(b model.RouteBackend) {
	// Skip listeners that do not use BackendTLSPolicies, and backends whose problem is reported already.
	if gt.listener.Passthrough || !gt.listener.Protocol.IsProxied() || b.Problem != nil {
		return
	}

	for policy := range gt.conditions.API.BackendTLSPolicies.Values() {
		why, _, advice := gt.conditions.DiagnoseBackendPolicy(policy)
		if why == "" || !gt.conditions.PolicyTargetsBackend(policy, b) {
			continue
		}

		why = policy.Ref.String() + " " + why
		if b.Upstream.Trust == nil {
			why = fmt.Sprintf("%s gets the traffic without TLS, because %s", route.BackendName(b), why)
		}

		isDuplicate := func(text string) bool { return slices.Contains(gt.result.Advice, text) }
		gt.result.AddDoubt(model.PolicyInvalid.Finding(why, ""), slices.DeleteFunc(advice, isDuplicate)...)
		// AddDoubt has no effect if the result already has a doubt. In that case, report the policy in a note.
		if gt.result.Doubt == why && !gt.result.Fails() {
			gt.result.Fix = cmp.Or(gt.result.Fix, "correct "+policy.Ref.String())
		} else if gt.result.Doubt != why && !slices.Contains(gt.result.Notes, why) {
			gt.result.Notef("%s", why)
		}
	}
}

// failIfOlderRouteWins refuses the connection and returns true if the query names a TCPRoute or UDPRoute, but an older
// route gets all connections of the listener.
func (gt gatewayTrace) failIfOlderRouteWins() bool {
	why, advice := cause.DiagnoseListenerConflict(gt.to.Route, gt.gateway, gt.listener)
	if why == "" {
		return false
	}

	gt.result.Refuse(model.PathTaken, "%s %s", gt.to.Route.Ref, why)
	// The backends found so far belong to the older route.
	gt.result.Backends = nil
	gt.result.Excluded = nil
	gt.result.Doubt = ""
	gt.result.Advice = []string{advice}
	return true
}

// listUnattachedRoutes lists the routes that may be meant for the connection but are not attached to its listener.
func (gt gatewayTrace) listUnattachedRoutes() {
	host := gt.to.Host()
	for r := range gt.conditions.API.Routes.Values() {
		if gt.listener != nil && route.IsAttached(r, gt.listener.Ref) {
			continue
		}

		// Skip routes that are unrelated to the query: those for other hosts, or of a kind that the listener does not take.
		named := cause.RouteHasHost(r, host) || r == gt.to.Route
		wrongKind := gt.listener != nil && !slices.Contains(gt.listener.Protocol.RouteKinds(), r.Ref.Kind)
		if !named && (len(r.Hostnames) > 0 || wrongKind) {
			continue
		}

		// A route without hostnames is relevant only if its parentRef has this Gateway's name, perhaps in the wrong
		// namespace.
		gt.addUnattachedRoute(r, func(parent model.RouteParent) bool {
			return named || parent.Gateway == gt.gateway.Ref.ObjectName ||
				(!parent.Served && parent.Ref.Name == gt.gateway.Ref.Name)
		})
		if gt.path.Route == "" && named {
			gt.adviseOtherListeners(r)
		}
	}

	if gt.path.HasListener && gt.path.Route == "" && gt.result.Verdict != explain.Delivered && len(gt.result.Advice) == 0 {
		_, gt.result.Advice = gt.conditions.Hostnames(host)
		if len(gt.result.Advice) == 0 {
			gt.result.Advise("%s", gt.KubectlAdvice("`kubectl get %s -A` lists all routes for such a listener",
				routeResourceNames(gt.listener.Protocol)))
		}
	}
}

// routeResourceNames returns the route kinds of a listener protocol as an argument for kubectl get, such as
// "httproutes,grpcroutes".
func routeResourceNames(p model.ListenerProtocol) string {
	return strings.ToLower(strings.Join(p.RouteKinds(), "s,")) + "s"
}

// adviseOtherListeners names the other listeners of the Gateway to which the route is attached.
func (gt gatewayTrace) adviseOtherListeners(r *model.Route) {
	var others []string
	for _, l := range gt.gateway.AllListeners() {
		if route.IsAttached(r, l.Ref) {
			others = append(others, route.DescribeListener(l))
		}
	}

	if len(others) > 0 && len(gt.result.Advice) < explain.MaxAdvice {
		cause := fmt.Sprintf("%s is attached only to the listener %s", r.Ref, strings.Join(others, " and "))
		gt.result.Advise("%s", cause)
		if gt.result.Fails() {
			gt.result.SetRootCause(model.RouteDetached.Finding(cause,
				"connect to that listener, or add this one to the parentRefs"))
		}
	}
}

// addUnattachedRoute records why a route is not attached to its parents. It considers only the parents that isRelevant
// accepts.
func (t *trace) addUnattachedRoute(r *model.Route, isRelevant func(model.RouteParent) bool) {
	path := t.result.Gateway
	add := func(parent, why string, advice ...string) {
		path.NotAttached = append(path.NotAttached, explain.UnattachedRoute{
			Route:  r.Ref.String(),
			Parent: parent,
			Reason: why,
		})
		// Blame the unattached route only if no other route matches, and a bad listener is not the cause.
		if t.result.Fails() && path.Route == "" && (path.HasListener || path.Name == "") {
			t.result.SetRootCause(model.RouteDetached.Findingf("%s is not attached: %s", r.Ref, why).Fixf("%s",
				cmp.Or(advice...)))
		}
		for _, text := range advice {
			if !slices.Contains(t.result.Advice, text) && len(path.NotAttached) <= explain.MaxAdvice {
				t.result.Advise("%s", text)
			}
		}
	}

	if len(r.Parents) == 0 && isRelevant(model.RouteParent{}) {
		add("", cause.NoParentsReason, cause.NoParentsAdvice)
	}

	for _, parent := range r.Parents {
		why, advice := t.Conditions().DiagnoseAttachment(r, parent)
		if why == "" || !isRelevant(parent) {
			continue
		}

		add(parent.Ref.String(), why, advice...)
		t.addUncheckedAssumptions(parent.Ref.ObjectRef)
		// Another controller may have accepted the route anyway, which contradicts the computed failure.
		if c, ok := t.Conditions().ParentConditions(r, parent).Get(model.Accepted); ok && t.APIOnly {
			path.ReportedConditions = append(path.ReportedConditions,
				fmt.Sprintf("%s: %s", r.Ref, cause.FormatCondition(c, r.Generation)))
			if c.True {
				t.evidenceOfSuccess = fmt.Sprintf("the controller reports that it has accepted %s", r.Ref)
			}
		}
	}
}

// failIfRoutesOrphaned refuses a connection whose routes are not attached to any served Gateway. It returns false if
// there are no such routes.
func (t *trace) failIfRoutesOrphaned() bool {
	t.result.Gateway = &explain.GatewayPath{}
	for r := range t.Snapshot.GatewayAPI.Routes.Values() {
		if r == t.to.Route || (t.to.Route == nil && cause.RouteHasHost(r, t.to.Host())) {
			t.addUnattachedRoute(r, func(p model.RouteParent) bool { return r == t.to.Route || !cause.IsMeshParent(p) })
		}
	}

	unattached := t.result.Gateway.NotAttached
	if len(unattached) == 0 {
		t.result.Gateway = nil
		return false
	}
	t.result.Refuse(model.RouteDetached, "nothing serves %s: %s", unattached[0].Route, unattached[0].Reason)
	return true
}
