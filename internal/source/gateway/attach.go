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

func (j *join) commitRoute(exists bool) {
	old := j.out.Route(j.Ref)
	var r *model.Route
	var groups []model.ObjectRef
	if exists {
		r, groups = j.joinRoute()
		r.Parents = j.graph.interned.routeParents.intern(r.Parents)
	}

	j.graph.setGroups(j.vertex, groups...)
	var changed bool
	if j.out.Routes, changed = putIfChanged(j.out.Routes, j.Ref, r); !changed {
		return
	}

	j.graph.invalidateAll(groups)
	j.countAttachedRoutes(old.Listeners(), -1)
	j.countAttachedRoutes(r.Listeners(), +1)
}

func (j *join) countAttachedRoutes(listeners []model.ListenerRef, step int) {
	for _, l := range listeners {
		if n, _ := j.out.AttachedRoutes.Get(l); n+step == 0 {
			j.out.AttachedRoutes = j.out.AttachedRoutes.Delete(l)
		} else {
			j.out.AttachedRoutes = j.out.AttachedRoutes.Set(l, n+step)
		}
	}
}

// joinRoute returns the route with the groups that it belongs to.
func (j *join) joinRoute() (*model.Route, []model.ObjectRef) {
	r := &model.Route{
		ObjectMeta: j.spec.ObjectMeta,
		Hostnames:  j.route.hostnames,
		Rules:      j.route.rules,
		Parents:    make([]model.RouteParent, len(j.route.parents)),
	}

	refusals := make([]*problem, len(r.Parents))
	b := backendResolver{join: j}
	for i, ref := range j.route.parents {
		p, of := &r.Parents[i], j.lookupParent(ref)
		*p = model.RouteParent{Ref: ref, Gateway: of.gateway, Served: of.unservedReason == "", UnservedReason: of.unservedReason}
		if !p.Served {
			continue
		}

		var taking []listenerSummary
		taking, refusals[i] = j.findAcceptingListeners(p, of)
		for _, l := range taking {
			p.Attachments = append(p.Attachments, l.toAttachment())
			if j.Ref.Kind == model.KindTCPRoute || j.Ref.Kind == model.KindUDPRoute {
				b.groups = append(b.groups, model.ObjectRef{Kind: groupStreamRoutes, ObjectName: of.gateway})
			} else {
				b.proxyConnects = b.proxyConnects || !l.passthrough
			}
		}
	}

	if !r.IsServed() {
		return r, nil
	}

	found := ptr.Deref(j.route.findings, findings{})
	b.unresolved = slices.Clip(found.unresolved)
	j.forOtherController = j.TakeOverAll &&
		!slices.ContainsFunc(r.Parents, func(p model.RouteParent) bool { return isMinatoGateway(j.out.Gateway(p.Gateway)) })
	r.Rules = b.resolveRules(r.Rules)
	j.failRestrictedRules(r.Rules, &found)
	if reflect.DeepEqual(r.Rules, j.route.rules) {
		r.Rules = j.route.rules // so that only one copy stays in memory
	}

	for i := range r.Parents {
		if p := &r.Parents[i]; p.Served {
			p.Conditions = j.graph.interned.conditions.intern(j.routeConditions(found, refusals[i], b.unresolved))
		}
	}
	return r, b.groups
}

func (j *join) routeConditions(found findings, refusal *problem, unresolved problems) model.Conditions {
	all := model.Conditions{j.acceptedCondition(found.ignored...), j.resolvedRefsCondition(unresolved)}
	switch dropped := found.dropped; {
	case refusal != nil:
		all[0] = j.newCondition(model.Accepted, false, refusal.reason, refusal.message)
	case len(dropped) == 0:
	case len(dropped) == len(j.route.rules):
		all[0] = j.newCondition(model.Accepted, false, dropped[0].reason, dropped.String())
	default:
		all = append(all, j.newCondition(string(v1.RouteConditionPartiallyInvalid), true,
			string(v1.RouteReasonUnsupportedValue), "Dropped Rule "+dropped.String()))
	}
	return all
}

// lookupParent looks up the parent of a route. The result is never nil.
func (j *join) lookupParent(ref model.ParentRef) *routeParent {
	if ref.Group != model.GatewayGroup || (ref.Kind != model.KindGateway && ref.Kind != model.KindListenerSet) {
		return &routeParent{unservedReason: fmt.Sprintf("the parent %s %s is neither a Gateway nor a ListenerSet",
			qualifiedKind(ref.Group, ref.Kind), ref.ObjectName)}
	}

	switch v := j.lookupObject(ref.ObjectRef); {
	case v == nil:
		return &routeParent{unservedReason: fmt.Sprintf("there is no %s", ref.ObjectRef)}
	case v.parent == nil && v.listenerSet == nil:
		return &routeParent{unservedReason: fmt.Sprintf("%s is set aside", ref.ObjectRef)}
	case v.parent == nil:
		return &routeParent{unservedReason: fmt.Sprintf("the Gateway of %s does not exist", ref.ObjectRef)}
	default:
		return v.parent
	}
}

// findAcceptingListeners returns the listeners of a parent that take the route, or the reason why none does.
func (j *join) findAcceptingListeners(p *model.RouteParent, of *routeParent) (taking []listenerSummary, refusal *problem) {
	ref := p.Ref
	excluded := false
	var selected, allowing []listenerSummary
	var reasons []string
	suits := func(l listenerSummary) bool { return slices.Contains(l.protocol.RouteKinds(), j.Ref.Kind) }
	for _, l := range of.listeners {
		if (ref.Section != "" && ref.Section != l.ref.Name) || (ref.Port != 0 && ref.Port != l.port) {
			continue
		}

		selected = append(selected, l)
		switch {
		case !suits(l):
			reasons = append(reasons, fmt.Sprintf("listener %s has the protocol %s, which takes %s", l.ref.Name, l.protocol,
				describeRouteKinds(l.protocol.RouteKinds())))
		case !slices.Contains(l.routeKinds, j.Ref.Kind):
			reasons = append(reasons, fmt.Sprintf("listener %s takes no %ss", l.ref.Name, j.Ref.Kind))
		case !j.allowsNamespace(l.routeNamespaces, j.Ref.Namespace):
			excluded = true
			reasons = append(reasons, fmt.Sprintf("listener %s takes routes %s", l.ref.Name, l.routeNamespaces))
		case len(j.route.hostnames) > 0 && len(l.toAttachment().Hostnames(j.route.hostnames)) == 0:
			allowing = append(allowing, l)
		default:
			taking = append(taking, l)
		}
	}

	switch {
	case len(taking) > 0:
		return taking, nil
	case len(allowing) > 0:
		return nil, problemf(v1.RouteReasonNoMatchingListenerHostname, "no hostname of the route fits %s",
			describeListeners(allowing, func(l listenerSummary) string { return l.hostname }))
	case slices.ContainsFunc(selected, suits):
		p.NamespaceRefused = excluded
		return nil, problemf(v1.RouteReasonNotAllowedByListeners, "%s; see allowedRoutes of %s",
			strings.Join(reasons, "; "), ref.ObjectRef)
	case len(selected) > 0: // allowedRoutes cannot help
		return nil, problemf(v1.RouteReasonNotAllowedByListeners, "%s", strings.Join(reasons, "; "))
	case of.refusedReason != "":
		return nil, problemf(v1.RouteReasonNoMatchingParent, "%s is not accepted: %s", ref.ObjectRef, of.refusedReason)
	}

	return nil, problemf(v1.RouteReasonNoMatchingParent, "no listener fits %s; it has %s", ref,
		describeListeners(of.listeners, func(l listenerSummary) string { return fmt.Sprint("port ", l.port) }))
}

func describeRouteKinds(kinds []string) string {
	if len(kinds) == 0 {
		return "no routes"
	}
	return "only " + strings.Join(kinds, "s and ") + "s"
}

// describeListeners lists listeners, each with one detail.
func describeListeners(all []listenerSummary, detail func(listenerSummary) string) string {
	texts := make([]string, len(all))
	for i, l := range all {
		texts[i] = fmt.Sprintf("listener %s (%s)", l.ref.Name, detail(l))
	}
	return strings.Join(texts, ", ")
}

func (l listenerSummary) toAttachment() model.Attachment {
	return model.Attachment{Listener: l.ref, Hostname: l.hostname}
}
