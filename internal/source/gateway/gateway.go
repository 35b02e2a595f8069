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

// commitClass writes the GatewayClass to the snapshot, or removes it.
func (j *resolveJob) commitClass(exists bool) {
	var class *model.GatewayClass
	if exists {
		// Depend on the Gateways of this class, so that InUse stays up to date.
		gateways := newObjectRef(groupGateways, "", j.Ref.Name)
		j.dependOn(gateways)
		class = &model.GatewayClass{
			ObjectMeta: j.spec.ObjectMeta,
			Controller: string(j.class.ControllerName),
			InUse:      len(j.graph.groupMembers[gateways]) > 0,
		}
		class.Served = class.Controller == model.GatewayController && (j.Class == "" || j.Class == j.Ref.Name)
		if class.Served {
			class.Conditions = j.classConditions()
		}
	}

	var changed bool
	j.snapshot.Classes, changed = putIfChanged(j.snapshot.Classes, j.Ref.Name, class)
	if changed {
		j.graph.Invalidate(j.Ref)
	}
}

// routeParent is the part of a Gateway or ListenerSet that routes depend on. It leaves out everything else, so that a
// renewed certificate, for example, does not invalidate the routes.
type routeParent struct {
	gateway        model.ObjectName
	unservedReason string // empty if this process serves the parent
	refusedReason  string // set if the Gateway does not allow this ListenerSet; listeners is then empty
	listeners      []listenerSummary
}

// setParent stores what routes need to know about a Gateway or ListenerSet. If that has changed, the routes that refer
// to it are resolved again.
func (j *resolveJob) setParent(v *vertex, parent *routeParent) {
	if !reflect.DeepEqual(v.asRouteParent, parent) {
		v.asRouteParent = parent
		j.graph.Invalidate(v.Ref)
	}
}

// parentGateway returns the Gateway that a ListenerSet refers to, or the zero name if its parent has another kind.
func (s *spec) parentGateway() model.ObjectName {
	api := s.listenerSet.ParentRef
	group := stringOr(api.Group, model.GatewayGroup)
	kind := stringOr(api.Kind, model.KindGateway)
	if group != model.GatewayGroup || kind != model.KindGateway {
		return model.ObjectName{}
	}
	return model.ObjectName{Namespace: stringOr(api.Namespace, s.Ref.Namespace), Name: string(api.Name)}
}

// commitGateway writes the Gateway and its ListenerSets to the snapshot, or removes them.
func (j *resolveJob) commitGateway(exists bool) {
	name := j.Ref.ObjectName
	listenerSets := j.graph.groupMembers[model.ObjectRef{Kind: groupListenerSets, ObjectName: name}]

	var g *model.Gateway
	if exists {
		g = j.resolveGateway()
		reuseUnchangedListeners(g, j.snapshot.Gateway(name))
	} else {
		// The Gateway is gone. Remove it from its dependency groups, and detach all routes from it and its ListenerSets.
		j.graph.setGroups(j.vertex)
		j.setParent(j.vertex, nil)
		for set := range listenerSets {
			j.setParent(set, nil)
		}
	}

	j.snapshot.Gateways, _ = putIfChanged(j.snapshot.Gateways, name, g)
}

// reuseUnchangedListeners replaces each unchanged listener of g with the pointer from the old Gateway. The proxy keeps
// a listener's TLS settings for as long as the pointer stays the same.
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

// resolveGateway resolves the class, settings, listeners and ports of the Gateway, and computes its conditions.
func (j *resolveJob) resolveGateway() *model.Gateway {
	name := j.Ref.ObjectName
	g := &model.Gateway{ObjectMeta: j.spec.ObjectMeta, Class: string(j.gateway.GatewayClassName)}
	listenerSets := j.groupMembersByAge(model.ObjectRef{Kind: groupListenerSets, ObjectName: name})
	groups := []model.ObjectRef{newObjectRef(groupGateways, "", g.Class)}

	j.dependOn(newObjectRef(model.KindGatewayClass, "", g.Class))
	class, _ := j.snapshot.Classes.Get(g.Class)
	if class != nil {
		g.Controller = class.Controller
		g.Served = class.Served
	}

	// If minato does not serve the Gateway, just record why. Routes that refer to the Gateway, or to one of its
	// ListenerSets, show that reason.
	g.Served = g.Served || j.AnalyzeAllGateways
	if !g.Served {
		for _, v := range append(listenerSets, j.vertex) {
			j.setParent(v, &routeParent{gateway: name, unservedReason: unservedReason(g)})
		}
		j.graph.setGroups(j.vertex, groups...)
		return g
	}

	// With AnalyzeAllGateways, minato also analyzes the Gateways of other controllers, but checks them less strictly.
	j.isForOtherController = j.AnalyzeAllGateways && !isMinatoGateway(g)
	refusal := j.readGatewaySettings(g, class)
	lists := j.resolveListeners(g, listenerSets, refusal)

	for _, list := range lists {
		groups = append(groups, list.dependencyGroups...)
	}
	groups = append(groups, j.resolvePorts(g)...)
	j.graph.setGroups(j.vertex, groups...)
	enableHTTP3(j, g)

	g.Conditions = j.gatewayConditions(g, lists[0], refusal)
	return g
}

// resolveListeners fills in the listeners and ListenerSets of g, and returns their lists, the Gateway's own first.
// refusal is the reason why the whole Gateway is not accepted, or nil.
func (j *resolveJob) resolveListeners(g *model.Gateway, listenerSets []*vertex, refusal *problem) []*listenerList {
	gatewayListeners := j.readListeners(j.vertex, j.gateway.Listeners)
	setListeners := j.readListenerSets(listenerSets)

	// A restriction on the whole Gateway also covers its ListenerSets.
	for _, list := range setListeners {
		for _, l := range list.items {
			l.refusal = cmp.Or(l.refusal, gatewayListeners.restrictions.failClosedProblem(""))
		}
	}

	lists := append([]*listenerList{gatewayListeners}, setListeners...)
	markConflicts(lists)
	for _, list := range lists {
		list.setConditions(refusal)
		j.setParent(list.owner, &routeParent{
			gateway:       j.Ref.ObjectName,
			listeners:     list.toSummaries(),
			refusedReason: list.refusedReason,
		})
	}

	g.Listeners = gatewayListeners.toModel()
	for _, list := range setListeners {
		g.ListenerSets = append(g.ListenerSets, list.toListenerSet(refusal))
	}

	if g.Parameters != nil {
		for _, l := range g.AllListeners() {
			l.TLSOptions = g.Parameters.TLS.TLSOptions
		}
	}
	return lists
}

// isMinatoGateway reports whether a Gateway, which may be nil, is meant for minato. Manifest files often omit the
// GatewayClass object, so the default class name is enough if the controller is unknown.
func isMinatoGateway(g *model.Gateway) bool {
	if g == nil {
		return false
	}
	return g.Controller == model.GatewayController || (g.Controller == "" && g.Class == model.DefaultGatewayClass)
}

func unservedReason(g *model.Gateway) string {
	switch g.Controller {
	case "":
		return fmt.Sprintf("no controller serves %s, because there is no GatewayClass %s", g.Ref, g.Class)
	case model.GatewayController:
		return fmt.Sprintf("%s has the class %s, which other pods of minato serve", g.Ref, g.Class)
	}
	return fmt.Sprintf("%s has the class %s, which belongs to %s", g.Ref, g.Class, g.Controller)
}

// readGatewaySettings fills in the infrastructure, source ranges, addresses and parameters of g. It returns the reason
// why the whole Gateway is not accepted, or nil.
func (j *resolveJob) readGatewaySettings(g *model.Gateway, class *model.GatewayClass) *problem {
	infrastructure := ptr.Deref(j.gateway.Infrastructure, v1.GatewayInfrastructure{})
	g.Labels = toStringMap(infrastructure.Labels)
	g.Annotations = toStringMap(infrastructure.Annotations)

	var refusals problems
	ranges, invalid := j.annotations.parseSourceRanges()
	g.SourceRanges = ranges
	refusals.add(invalid)

	for _, api := range j.gateway.Addresses {
		addrType := stringOr(api.Type, string(v1.IPAddressType))
		addr, err := netip.ParseAddr(api.Value)
		switch {
		case addrType == string(v1.IPAddressType) && err == nil:
			g.Addresses = append(g.Addresses, addr.Unmap())
		// The API allows an entry of type IPAddress with an empty value. Any other entry is unsupported.
		case addrType != string(v1.IPAddressType) || api.Value != "":
			refusals.add(problemf(v1.GatewayReasonUnsupportedAddress,
				"address %q of type %s is not supported; give an IP address, or none", api.Value, addrType))
		}
	}

	if !j.isForOtherController {
		refusals = append(refusals, j.readParameters(g, infrastructure.ParametersRef)...)
	}
	if g.IsInternal() && len(g.Addresses) > 0 {
		refusals.add(problemf(v1.GatewayReasonInvalidParameters, "the parameter %s gives it only a ClusterIP, but "+
			"spec.addresses asks for a load balancer IP; remove one of the two", model.InternalParameter))
	}
	if class != nil && class.Served && !class.Conditions.IsTrue(model.Accepted) {
		refusals.add(problemf(v1.GatewayReasonInvalidParameters, "GatewayClass %s is not accepted", g.Class))
	}

	// Another controller may support what minato refuses, so its Gateways are never refused.
	if j.isForOtherController || len(refusals) == 0 {
		return nil
	}
	return &problem{reason: refusals[0].reason, message: refusals.String()}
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

// readListenerSets returns the listeners of each ListenerSet. If the Gateway's allowedListeners excludes a ListenerSet,
// its list is empty and has a refusedReason.
func (j *resolveJob) readListenerSets(sets []*vertex) []*listenerList {
	allowed := namespaceFilter{from: v1.NamespacesFromNone, ownNamespace: j.Ref.Namespace}
	if api := j.gateway.AllowedListeners; api != nil && api.Namespaces != nil {
		allowed.from = ptr.Deref(api.Namespaces.From, allowed.from)
		allowed.selector = api.Namespaces.Selector
	}

	var lists []*listenerList
	for _, set := range sets {
		if !j.allowsNamespace(allowed, set.Ref.Namespace) {
			lists = append(lists, &listenerList{
				owner:         set,
				restrictions:  restrictions{owner: set.spec},
				refusedReason: fmt.Sprintf("%s takes ListenerSets %s; see its allowedListeners", j.Ref, allowed),
			})
			continue
		}

		entries := make([]v1.Listener, len(set.listenerSet.Listeners))
		for i, entry := range set.listenerSet.Listeners {
			entries[i] = v1.Listener(entry)
		}
		lists = append(lists, j.readListeners(set, entries))
	}
	return lists
}

// gatewayConditions returns the status conditions of the Gateway. It also looks up and sets g.ClientCertificate,
// because the ResolvedRefs condition must report a failed lookup.
func (j *resolveJob) gatewayConditions(g *model.Gateway, listeners *listenerList, refusal *problem) model.Conditions {
	listeners.restrictions.recordLimits(&g.ObjectMeta)
	ignored := j.ignoredGatewaySettings(g, listeners)
	accepted := j.acceptedCondition(ignored...)
	if refusal != nil {
		accepted = j.newCondition(model.Accepted, false, refusal.reason, refusal.message)
	} else if invalid := listeners.describeInvalid(); invalid != "" {
		// The Gateway stays accepted as long as at least one listener is valid.
		anyValid := slices.ContainsFunc(g.AllListeners(), func(l *model.Listener) bool { return l.Valid })
		accepted = j.newCondition(model.Accepted, anyValid, string(v1.GatewayReasonListenersNotValid),
			invalid+formatIgnoredSettings(ignored))
	}

	var unresolved problems
	tlsConfig := ptr.Deref(j.gateway.TLS, v1.GatewayTLSConfig{})
	if backend := tlsConfig.Backend; backend != nil && backend.ClientCertificateRef != nil {
		cert, p := j.lookupCertificate(j.Ref, *backend.ClientCertificateRef,
			string(v1.GatewayReasonInvalidClientCertificateRef))
		g.ClientCertificate = cert
		unresolved.add(p)
	}
	for _, l := range listeners.items {
		if len(l.unresolvedRefs) > 0 {
			unresolved.add(problemf(v1.GatewayReasonListenersNotResolved, "listener %s: %s", l.Ref.Name, l.unresolvedRefs))
		}
	}

	conditions := model.Conditions{j.withConfigFindings(accepted, g.Parameters), j.resolvedRefsCondition(unresolved)}
	if !accepted.True {
		notProgrammed := j.newCondition(model.Programmed, false, string(v1.GatewayReasonInvalid), accepted.Message)
		conditions = append(conditions, notProgrammed)
	}
	if hasInsecureFallback(tlsConfig.Frontend) {
		conditions = append(conditions, j.newCondition(string(v1.GatewayConditionInsecureFrontendValidationMode), true,
			string(v1.GatewayReasonConfigurationChanged), "clients without a valid certificate are let in"))
	}
	return conditions
}

// ignoredGatewaySettings describes the settings of the Gateway that have no effect, for its Accepted condition.
func (j *resolveJob) ignoredGatewaySettings(g *model.Gateway, listeners *listenerList) []string {
	ignored := listeners.restrictions.describeIgnored()
	if j.gateway.DefaultScope == v1.GatewayDefaultScopeAll {
		ignored = append(ignored, "defaultScope, because routes attach only by parentRefs")
	}
	if g.IsInternal() && len(g.SourceRanges) > 0 {
		ignored = append(ignored, "the source ranges, because they do not apply to a ClusterIP")
	}

	for _, l := range g.AllListeners() {
		if l.Protocol == model.ListenTLS && !l.Passthrough && j.frontendTLSForPort(l.Port).Validation != nil {
			ignored = append(ignored, fmt.Sprintf("tls.frontend for %s, because it is only for HTTPS", l.Ref))
		}
	}
	return ignored
}

// hasInsecureFallback reports whether the default or any per-port setting admits clients without a valid certificate.
func hasInsecureFallback(frontend *v1.FrontendTLSConfig) bool {
	if frontend == nil {
		return false
	}
	isInsecure := func(port v1.TLSPortConfig) bool { return allowsInsecureFallback(port.TLS) }
	return allowsInsecureFallback(frontend.Default) || slices.ContainsFunc(frontend.PerPort, isInsecure)
}

func allowsInsecureFallback(c v1.TLSConfig) bool {
	return c.Validation != nil && c.Validation.Mode == v1.AllowInsecureFallback
}

// toListenerSet converts the list to a ListenerSet with its conditions. gatewayRefusal is the reason why the parent
// Gateway is not accepted, or nil.
func (ls *listenerList) toListenerSet(gatewayRefusal *problem) *model.ListenerSet {
	owner := ls.owner.spec
	accepted := owner.acceptedCondition(ls.restrictions.describeIgnored()...)
	invalid := ls.describeInvalid()
	switch {
	case ls.refusedReason != "":
		accepted = owner.newCondition(model.Accepted, false, string(v1.ListenerSetReasonNotAllowed), ls.refusedReason)
	case gatewayRefusal != nil:
		accepted = owner.newCondition(model.Accepted, false, string(v1.ListenerSetReasonParentNotAccepted),
			"its Gateway is not accepted")
	case invalid != "":
		anyValid := slices.ContainsFunc(ls.items, func(l *listener) bool { return l.Valid })
		accepted = owner.newCondition(model.Accepted, anyValid, string(v1.ListenerSetReasonListenersNotValid), invalid)
	}

	set := &model.ListenerSet{
		ObjectMeta: owner.ObjectMeta,
		Listeners:  ls.toModel(),
		Conditions: model.Conditions{accepted},
	}
	ls.restrictions.recordLimits(&set.ObjectMeta)
	if !accepted.True {
		notProgrammed := owner.newCondition(model.Programmed, false, accepted.Reason, accepted.Message)
		set.Conditions = append(set.Conditions, notProgrammed)
	}
	return set
}
