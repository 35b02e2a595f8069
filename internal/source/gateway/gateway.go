package gateway

import (
	"cmp"
	"fmt"
	"net/netip"
	"reflect"
	"slices"

	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

func (j *join) commitClass(exists bool) {
	var c *model.GatewayClass
	if exists {
		gateways := newObjectRef(groupGateways, "", j.Ref.Name)
		j.dependOn(gateways)
		c = &model.GatewayClass{
			ObjectMeta: j.spec.ObjectMeta,
			Controller: string(j.class.ControllerName),
			InUse:      len(j.graph.groupMembers[gateways]) > 0,
		}
		c.Served = c.Controller == model.GatewayController && (j.Class == "" || j.Class == j.Ref.Name)
		if c.Served {
			c.Conditions = j.classConditions()
		}
	}

	var changed bool
	if j.out.Classes, changed = putIfChanged(j.out.Classes, j.Ref.Name, c); changed {
		j.graph.Invalidate(j.Ref)
	}
}

// routeParent is what the routes of a Gateway or a ListenerSet depend on. So a new certificate does not make them stale.
type routeParent struct {
	gateway        model.ObjectName
	unservedReason string // empty if this process serves it
	refusedReason  string // why a ListenerSet has no listeners
	listeners      []listenerSummary
}

// setParent tells the routes of v if p differs from what they know.
func (j *join) setParent(v *vertex, p *routeParent) {
	if !reflect.DeepEqual(v.parent, p) {
		v.parent = p
		j.graph.Invalidate(v.Ref)
	}
}

func (s *spec) parentGateway() model.ObjectName {
	api := s.listenerSet.ParentRef
	group := stringOr(api.Group, model.GatewayGroup)
	kind := stringOr(api.Kind, model.KindGateway)
	if group != model.GatewayGroup || kind != model.KindGateway {
		return model.ObjectName{}
	}
	return model.ObjectName{Namespace: stringOr(api.Namespace, s.Ref.Namespace), Name: string(api.Name)}
}

func (j *join) commitGateway(exists bool) {
	name := j.Ref.ObjectName
	sets := j.graph.groupMembers[model.ObjectRef{Kind: groupListenerSets, ObjectName: name}]
	var g *model.Gateway
	if exists {
		g = j.joinGateway()
		reuseUnchangedListeners(g, j.out.Gateway(name))
	} else {
		j.graph.setGroups(j.vertex)
		j.setParent(j.vertex, nil)
		for set := range sets {
			j.setParent(set, nil)
		}
	}
	j.out.Gateways, _ = putIfChanged(j.out.Gateways, name, g)
}

// reuseUnchangedListeners gives unchanged listeners their old pointers, by which the proxy keeps its TLS settings.
func reuseUnchangedListeners(g, old *model.Gateway) {
	if old == nil {
		return
	}

	oldByRef := map[model.ListenerRef]*model.Listener{}
	for _, l := range old.AllListeners() {
		oldByRef[l.Ref] = l
	}

	lists := [][]*model.Listener{g.Listeners}
	for _, s := range g.ListenerSets {
		lists = append(lists, s.Listeners)
	}

	for _, list := range lists {
		for i, l := range list {
			if reflect.DeepEqual(oldByRef[l.Ref], l) {
				list[i] = oldByRef[l.Ref]
			}
		}
	}
}

func (j *join) joinGateway() *model.Gateway {
	g := &model.Gateway{ObjectMeta: j.spec.ObjectMeta, Class: string(j.gateway.GatewayClassName)}
	sets := j.membersByAge(model.ObjectRef{Kind: groupListenerSets, ObjectName: j.Ref.ObjectName})
	groups := []model.ObjectRef{newObjectRef(groupGateways, "", g.Class)}
	j.dependOn(newObjectRef(model.KindGatewayClass, "", g.Class))
	class, _ := j.out.Classes.Get(g.Class)
	if class != nil {
		g.Controller = class.Controller
		g.Served = class.Served
	}

	g.Served = g.Served || j.TakeOverAll
	if !g.Served {
		for _, v := range append(sets, j.vertex) {
			j.setParent(v, &routeParent{gateway: j.Ref.ObjectName, unservedReason: unservedReason(g)})
		}
		j.graph.setGroups(j.vertex, groups...)
		return g
	}

	j.forOtherController = j.TakeOverAll && !isMinatoGateway(g)
	refusal := j.readSettings(g, class)
	own := j.readListeners(j.vertex, j.gateway.Listeners)
	all := append([]*listenerList{own}, j.readListenerSets(sets)...)
	for _, set := range all[1:] {
		for _, l := range set.items {
			l.refusal = cmp.Or(l.refusal, own.restrictions.failClosedProblem(""))
		}
	}

	markConflicts(all)
	for _, l := range all {
		l.setConditions(refusal)
		j.setParent(l.owner, &routeParent{gateway: j.Ref.ObjectName, listeners: l.toSummaries(), refusedReason: l.refusedReason})
	}

	g.Listeners = own.toModel()
	for _, l := range all[1:] {
		g.ListenerSets = append(g.ListenerSets, l.toListenerSet(refusal))
	}

	if g.Parameters != nil {
		for _, l := range g.AllListeners() {
			l.TLSOptions = g.Parameters.TLS.TLSOptions
		}
	}

	j.graph.setGroups(j.vertex, append(groups, j.joinPorts(g)...)...)
	offerHTTP3(j, g)
	g.Conditions = j.gatewayConditions(g, own, refusal)
	return g
}

// isMinatoGateway reports whether a Gateway is meant for minato. Files often lack the class. g may be nil.
func isMinatoGateway(g *model.Gateway) bool {
	return g != nil && (g.Controller == model.GatewayController ||
		(g.Controller == "" && g.Class == model.DefaultGatewayClass))
}

// unservedReason says why this process does not serve a Gateway.
func unservedReason(g *model.Gateway) string {
	switch g.Controller {
	case "":
		return fmt.Sprintf("no controller serves %s, because there is no GatewayClass %s", g.Ref, g.Class)
	case model.GatewayController:
		return fmt.Sprintf("%s has the class %s, which other pods of minato serve", g.Ref, g.Class)
	}
	return fmt.Sprintf("%s has the class %s, which belongs to %s", g.Ref, g.Class, g.Controller)
}

// readSettings reads addresses, infrastructure and parameters. It returns why the whole Gateway is refused, if it is.
func (j *join) readSettings(g *model.Gateway, class *model.GatewayClass) *problem {
	var all problems
	infrastructure := ptr.Deref(j.gateway.Infrastructure, v1.GatewayInfrastructure{})
	g.Labels, g.Annotations = toStringMap(infrastructure.Labels), toStringMap(infrastructure.Annotations)
	var invalid *problem
	g.SourceRanges, invalid = j.annotations.parseSourceRanges()
	all.add(invalid)
	for _, api := range j.gateway.Addresses {
		kind := stringOr(api.Type, string(v1.IPAddressType))
		switch a, err := netip.ParseAddr(api.Value); {
		case kind == string(v1.IPAddressType) && err == nil:
			g.Addresses = append(g.Addresses, a.Unmap())
		case kind != string(v1.IPAddressType) || api.Value != "":
			all.add(problemf(v1.GatewayReasonUnsupportedAddress,
				"address %q of type %s is not supported; give an IP address, or none", api.Value, kind))
		}
	}

	if !j.forOtherController {
		all = append(all, j.readParameters(g, infrastructure.ParametersRef)...)
	}
	if g.IsInternal() && len(g.Addresses) > 0 {
		all.add(problemf(v1.GatewayReasonInvalidParameters, "the parameter %s gives it only a ClusterIP, but "+
			"spec.addresses asks for a load balancer IP; remove one of the two", model.InternalParameter))
	}
	if class != nil && class.Served && !class.Conditions.IsTrue(model.Accepted) {
		all.add(problemf(v1.GatewayReasonInvalidParameters, "GatewayClass %s is not accepted", g.Class))
	}
	if j.forOtherController || len(all) == 0 {
		return nil
	}
	return &problem{all[0].reason, all.String()}
}

func toStringMap[K, V ~string](api map[K]V) map[string]string {
	if len(api) == 0 {
		return nil
	}
	out := make(map[string]string, len(api))
	for k, v := range api {
		out[string(k)] = string(v)
	}
	return out
}

func (j *join) readListenerSets(sets []*vertex) (all []*listenerList) {
	allowed := namespaceFilter{from: v1.NamespacesFromNone, ownNamespace: j.Ref.Namespace}
	if api := j.gateway.AllowedListeners; api != nil && api.Namespaces != nil {
		allowed.from = ptr.Deref(api.Namespaces.From, allowed.from)
		allowed.selector = api.Namespaces.Selector
	}

	for _, set := range sets {
		if !j.allowsNamespace(allowed, set.Ref.Namespace) {
			all = append(all, &listenerList{
				owner:         set,
				restrictions:  restrictions{owner: set.spec},
				refusedReason: fmt.Sprintf("%s takes ListenerSets %s; see its allowedListeners", j.Ref, allowed),
			})
			continue
		}
		entries := make([]v1.Listener, len(set.listenerSet.Listeners))
		for i, e := range set.listenerSet.Listeners {
			entries[i] = v1.Listener(e)
		}
		all = append(all, j.readListeners(set, entries))
	}
	return all
}

// gatewayConditions also gives the Gateway its certificate for backends.
func (j *join) gatewayConditions(g *model.Gateway, own *listenerList, refusal *problem) model.Conditions {
	ignored := append(own.restrictions.waivedTitles(), j.describeUnreadableKinds()...)
	if j.gateway.DefaultScope == v1.GatewayDefaultScopeAll {
		ignored = append(ignored, "defaultScope, because routes attach only by parentRefs")
	}
	if g.IsInternal() && len(g.SourceRanges) > 0 {
		ignored = append(ignored, "the source ranges, because they do not apply to a ClusterIP")
	}

	settings := ptr.Deref(j.gateway.TLS, v1.GatewayTLSConfig{})
	for _, l := range g.AllListeners() {
		if l.Protocol == model.ListenTLS && !l.Passthrough && j.frontendTLSForPort(l.Port).Validation != nil {
			ignored = append(ignored, fmt.Sprintf("tls.frontend for %s, because it is only for HTTPS", l.Ref))
		}
	}

	accepted := j.acceptedCondition(ignored...)
	if refusal != nil {
		accepted = j.newCondition(model.Accepted, false, refusal.reason, refusal.message)
	} else if invalid := own.describeInvalid(); invalid != "" {
		some := slices.ContainsFunc(g.AllListeners(), func(l *model.Listener) bool { return l.Valid })
		accepted = j.newCondition(model.Accepted, some, string(v1.GatewayReasonListenersNotValid),
			invalid+ignoredSuffix(ignored))
	}

	var unresolved problems
	if b := settings.Backend; b != nil && b.ClientCertificateRef != nil {
		var p *problem
		g.ClientCertificate, p = j.lookupCertificate(j.Ref, *b.ClientCertificateRef,
			string(v1.GatewayReasonInvalidClientCertificateRef))
		unresolved.add(p)
	}

	for _, l := range own.items {
		if len(l.unresolved) > 0 {
			unresolved.add(problemf(v1.GatewayReasonListenersNotResolved, "listener %s: %s", l.Ref.Name, l.unresolved))
		}
	}

	all := model.Conditions{j.withConfigFindings(accepted, g.Parameters), j.resolvedRefsCondition(unresolved)}
	if !accepted.True {
		all = append(all, j.newCondition(model.Programmed, false, string(v1.GatewayReasonInvalid), accepted.Message))
	}

	if f := settings.Frontend; f != nil && (allowsInsecureFallback(f.Default) ||
		slices.ContainsFunc(f.PerPort, func(p v1.TLSPortConfig) bool { return allowsInsecureFallback(p.TLS) })) {
		all = append(all, j.newCondition(string(v1.GatewayConditionInsecureFrontendValidationMode), true,
			string(v1.GatewayReasonConfigurationChanged), "clients without a valid certificate are let in"))
	}
	return all
}

func allowsInsecureFallback(c v1.TLSConfig) bool {
	return c.Validation != nil && c.Validation.Mode == v1.AllowInsecureFallback
}

// toListenerSet returns the set to which the listeners belong. refusal is that of its Gateway.
func (ls *listenerList) toListenerSet(refusal *problem) *model.ListenerSet {
	s := ls.owner.spec
	accepted := s.acceptedCondition(ls.restrictions.waivedTitles()...)
	switch invalid := ls.describeInvalid(); {
	case ls.refusedReason != "":
		accepted = s.newCondition(model.Accepted, false, string(v1.ListenerSetReasonNotAllowed), ls.refusedReason)
	case refusal != nil:
		accepted = s.newCondition(model.Accepted, false, string(v1.ListenerSetReasonParentNotAccepted),
			"its Gateway is not accepted")
	case invalid != "":
		some := slices.ContainsFunc(ls.items, func(l *listener) bool { return l.Valid })
		accepted = s.newCondition(model.Accepted, some, string(v1.ListenerSetReasonListenersNotValid), invalid)
	}

	set := &model.ListenerSet{ObjectMeta: s.ObjectMeta, Listeners: ls.toModel(), Conditions: model.Conditions{accepted}}
	if !accepted.True {
		set.Conditions = append(set.Conditions, s.newCondition(model.Programmed, false, accepted.Reason, accepted.Message))
	}
	return set
}
