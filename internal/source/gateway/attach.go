package gateway

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// commitRoute writes the route to the snapshot, or removes it, and updates the route counts of its listeners.
func (j *resolveJob) commitRoute(exists bool) {
	old := j.snapshot.Route(j.Ref)

	var route *model.Route
	var groups []model.ObjectRef
	if exists {
		route, groups = j.resolveRoute()
		route.Parents = j.graph.interned.routeParents.intern(route.Parents)
	}
	j.graph.setGroups(j.vertex, groups...)

	var changed bool
	j.snapshot.Routes, changed = putIfChanged(j.snapshot.Routes, j.Ref, route)
	if !changed {
		return
	}

	// The route has changed, so the Gateways and BackendTLSPolicies that depend on its groups must be resolved again.
	j.graph.invalidateAll(groups)
	j.adjustAttachedRouteCounts(old.Listeners(), -1)
	j.adjustAttachedRouteCounts(route.Listeners(), +1)
}

func (j *resolveJob) adjustAttachedRouteCounts(listeners []model.ListenerRef, delta int) {
	for _, l := range listeners {
		count, _ := j.snapshot.AttachedRoutes.Get(l)
		count += delta
		if count == 0 {
			j.snapshot.AttachedRoutes = j.snapshot.AttachedRoutes.Delete(l)
		} else {
			j.snapshot.AttachedRoutes = j.snapshot.AttachedRoutes.Set(l, count)
		}
	}
}

// resolveRoute attaches the route to its parents and resolves its backends. It also returns the dependency groups that
// the route belongs to.
func (j *resolveJob) resolveRoute() (*model.Route, []model.ObjectRef) {
	admitted := j.admittedRoute()
	route := &model.Route{
		ObjectMeta: j.spec.ObjectMeta,
		Hostnames:  j.route.hostnames,
		Rules:      admitted.rules,
		Parents:    make([]model.RouteParent, len(j.route.parents)),
	}

	resolver := backendResolver{resolveJob: j, owner: j.spec}
	refusals := j.attachToParents(route, &resolver)
	if !route.IsServed() {
		return route, nil
	}

	// With AnalyzeAllGateways, minato also analyzes the routes of other controllers, but checks them less strictly.
	isMinatoParent := func(p model.RouteParent) bool { return isMinatoGateway(j.snapshot.Gateway(p.Gateway)) }
	j.isForOtherController = j.AnalyzeAllGateways && !slices.ContainsFunc(route.Parents, isMinatoParent)

	routeFindings := ptr.Deref(admitted.findings, findings{})
	// Clip the slice, so that the resolver's appends cannot modify the findings stored with the route.
	resolver.unresolvedRefs = slices.Clip(routeFindings.unresolvedRefs)
	route.Rules = resolver.resolveRules(route.Rules)
	routeFindings.ignoredSettings = slices.Concat(routeFindings.ignoredSettings, resolver.ignoredSettings)
	j.failRestrictedRules(route, admitted, &routeFindings)
	if reflect.DeepEqual(route.Rules, admitted.rules) {
		route.Rules = admitted.rules // keep only one copy in memory
	}

	for i := range route.Parents {
		parent := &route.Parents[i]
		if parent.Served {
			conditions := j.routeConditions(routeFindings, refusals[i], resolver.unresolvedRefs)
			parent.Conditions = j.graph.interned.conditions.intern(conditions)
		}
	}
	return route, resolver.dependencyGroups
}

// attachToParents fills in route.Parents, and records in resolver whether the proxy connects to the backends. The
// result has one entry per parent: the reason why the parent refuses the route, or nil.
func (j *resolveJob) attachToParents(route *model.Route, resolver *backendResolver) []*problem {
	refusals := make([]*problem, len(route.Parents))
	for i, ref := range j.route.parents {
		parent := j.lookupParent(ref)
		status := &route.Parents[i]
		*status = model.RouteParent{
			Ref:            ref,
			Gateway:        parent.gateway,
			Served:         parent.unservedReason == "",
			UnservedReason: parent.unservedReason,
		}
		if !status.Served {
			continue
		}

		var accepting []listenerSummary
		accepting, refusals[i] = j.findAcceptingListeners(status, parent)
		for _, l := range accepting {
			status.Attachments = append(status.Attachments, l.toAttachment())
			if j.Ref.Kind == model.KindTCPRoute || j.Ref.Kind == model.KindUDPRoute {
				// The Gateway reads this group to find its TCP and UDP routes.
				group := model.ObjectRef{Kind: groupStreamRoutes, ObjectName: parent.gateway}
				resolver.dependencyGroups = append(resolver.dependencyGroups, group)
			} else if !l.passthrough {
				resolver.proxyDialsBackends = true
			}
		}
	}
	return refusals
}

// routeConditions returns the status conditions of the route for one parent. refusal is nil if the route is attached.
func (j *resolveJob) routeConditions(routeFindings findings, refusal *problem, unresolved problems) model.Conditions {
	accepted := j.acceptedCondition(routeFindings.ignoredSettings...)
	conditions := model.Conditions{accepted, j.resolvedRefsCondition(unresolved)}

	dropped := routeFindings.droppedRules
	switch {
	case refusal != nil:
		conditions[0] = j.newCondition(model.Accepted, false, refusal.reason, refusal.message)
	case len(dropped) == 0: // fully accepted
	case len(dropped) == len(j.route.rules): // all rules are dropped
		conditions[0] = j.newCondition(model.Accepted, false, dropped[0].reason, dropped.String())
	default: // some rules are dropped
		conditions = append(conditions, j.newCondition(string(v1.RouteConditionPartiallyInvalid), true,
			string(v1.RouteReasonUnsupportedValue), "Dropped Rule "+dropped.String()))
	}
	return conditions
}

// lookupParent resolves a parentRef. It never returns nil: an unusable parent has an unservedReason.
func (j *resolveJob) lookupParent(ref model.ParentRef) *routeParent {
	if ref.Group != model.GatewayGroup || (ref.Kind != model.KindGateway && ref.Kind != model.KindListenerSet) {
		return &routeParent{unservedReason: fmt.Sprintf("the parent %s %s is neither a Gateway nor a ListenerSet",
			qualifiedKind(ref.Group, ref.Kind), ref.ObjectName)}
	}

	v := j.lookupObject(ref.ObjectRef)
	switch {
	case v == nil:
		return &routeParent{unservedReason: fmt.Sprintf("there is no %s", ref.ObjectRef)}
	case v.asRouteParent == nil && v.listenerSet == nil: // resolving the Gateway has panicked
		return &routeParent{unservedReason: fmt.Sprintf("%s is set aside", ref.ObjectRef)}
	case v.asRouteParent == nil: // a ListenerSet without a parent Gateway
		return &routeParent{unservedReason: fmt.Sprintf("the Gateway of %s does not exist", ref.ObjectRef)}
	default:
		return v.asRouteParent
	}
}

// findAcceptingListeners returns the listeners of a parent that accept the route, or else the reason why none does. It
// sets status.NamespaceRefused if that reason is allowedRoutes, and a listener excludes the route's namespace.
func (j *resolveJob) findAcceptingListeners(status *model.RouteParent,
	parent *routeParent) ([]listenerSummary, *problem) {
	ref := status.Ref
	protocolMatches := func(l listenerSummary) bool { return slices.Contains(l.protocol.RouteKinds(), j.Ref.Kind) }

	var selected, wrongHostname, accepting []listenerSummary
	var reasons []string
	var namespaceRefused bool
	for _, l := range parent.listeners {
		if (ref.Section != "" && ref.Section != l.ref.Name) || (ref.Port != 0 && ref.Port != l.port) {
			continue
		}

		selected = append(selected, l)
		switch {
		case !protocolMatches(l):
			reasons = append(reasons, fmt.Sprintf("listener %s has the protocol %s, which takes %s", l.ref.Name, l.protocol,
				describeRouteKinds(l.protocol.RouteKinds())))
		case !slices.Contains(l.routeKinds, j.Ref.Kind):
			reasons = append(reasons, fmt.Sprintf("listener %s takes no %ss", l.ref.Name, j.Ref.Kind))
		case !j.allowsNamespace(l.routeNamespaces, j.Ref.Namespace):
			namespaceRefused = true
			reasons = append(reasons, fmt.Sprintf("listener %s takes routes %s", l.ref.Name, l.routeNamespaces))
		case len(j.route.hostnames) > 0 && len(l.toAttachment().Hostnames(j.route.hostnames)) == 0:
			wrongHostname = append(wrongHostname, l)
		default:
			accepting = append(accepting, l)
		}
	}

	// If no listener accepts the route, report the listeners that came closest to accepting it.
	switch {
	case len(accepting) > 0:
		return accepting, nil
	case len(wrongHostname) > 0:
		hostnames := describeListeners(wrongHostname, func(l listenerSummary) string { return l.hostname })
		return nil, problemf(v1.RouteReasonNoMatchingListenerHostname, "no hostname of the route fits %s", hostnames)
	case slices.ContainsFunc(selected, protocolMatches):
		status.NamespaceRefused = namespaceRefused
		return nil, problemf(v1.RouteReasonNotAllowedByListeners, "%s; see allowedRoutes of %s",
			strings.Join(reasons, "; "), ref.ObjectRef)
	case len(selected) > 0: // the protocol is wrong, so changing allowedRoutes would not help
		return nil, problemf(v1.RouteReasonNotAllowedByListeners, "%s", strings.Join(reasons, "; "))
	case parent.refusedReason != "":
		return nil, problemf(v1.RouteReasonNoMatchingParent, "%s is not accepted: %s", ref.ObjectRef, parent.refusedReason)
	}

	ports := describeListeners(parent.listeners, func(l listenerSummary) string { return fmt.Sprint("port ", l.port) })
	return nil, problemf(v1.RouteReasonNoMatchingParent, "no listener fits %s; it has %s", ref, ports)
}

// describeRouteKinds formats route kinds for a message, such as "only HTTPRoutes and GRPCRoutes".
func describeRouteKinds(kinds []string) string {
	if len(kinds) == 0 {
		return "no routes"
	}
	return "only " + strings.Join(kinds, "s and ") + "s"
}

// describeListeners formats listeners for a message, each as "listener NAME (DETAIL)".
func describeListeners(listeners []listenerSummary, detail func(listenerSummary) string) string {
	texts := make([]string, len(listeners))
	for i, l := range listeners {
		texts[i] = fmt.Sprintf("listener %s (%s)", l.ref.Name, detail(l))
	}
	return strings.Join(texts, ", ")
}

func (l listenerSummary) toAttachment() model.Attachment {
	return model.Attachment{Listener: l.ref, Hostname: l.hostname}
}
