package explain

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/route"
)

// conditions says why a route is not attached, and why a Gateway, a listener or a backend is invalid.
type conditions struct{ gateways }

func (w *World) conditions() conditions { return conditions{w.gateways()} }

// NotAttached is a route that no listener of one of its parents has taken.
type NotAttached struct {
	Route  string `json:"route"`            // such as "HTTPRoute default/shop"
	Parent string `json:"parent,omitempty"` // empty if it names none
	Reason string `json:"reason"`
}

// notAttached lists the routes that may be meant for the connection, and that the listener does not have.
func (p passage) notAttached() {
	host := p.to.host()
	for r := range p.api.all.Routes.Values() {
		if p.l != nil && route.AttachedTo(r, p.l.Ref) {
			continue
		}
		named := hasHost(r, host) || r == p.to.route
		if !named && (len(r.Hostnames) > 0 || p.l != nil && !suits(r.Ref.Kind, p.l.Protocol)) {
			continue
		}
		approach{p.trace}.addNotAttached(r, func(parent model.RouteParent) bool {
			return named || parent.Gateway == p.g.Ref.ObjectName || !parent.Served && parent.Ref.Name == p.g.Ref.Name
		})
		if p.way.Route == "" && named {
			p.attachedElsewhere(r)
		}
	}
	if p.way.serves && p.way.Route == "" && p.r.Verdict != Delivered && len(p.r.Advice) == 0 {
		if _, p.r.Advice = p.api.hostnames(host); len(p.r.Advice) == 0 {
			p.r.advise("`kubectl get %s -A` lists all routes for such a listener", resourcesFor(p.l.Protocol))
		}
	}
}

// suits reports whether routes of a kind are meant for listeners of a protocol.
func suits(kind string, p model.ListenerProtocol) bool {
	return strings.Contains(resourcesFor(p), strings.ToLower(kind))
}

func resourcesFor(p model.ListenerProtocol) string {
	if p == model.ListenHTTP || p == model.ListenHTTPS {
		return "httproutes,grpcroutes"
	}
	return strings.ToLower(string(p)) + "routes"
}

// attachedElsewhere advises on a route for the host that other listeners of the Gateway have.
func (p passage) attachedElsewhere(r *model.Route) {
	var others []string
	for _, l := range p.g.AllListeners() {
		if route.AttachedTo(r, l.Ref) {
			others = append(others, route.ListenerText(l))
		}
	}
	if len(others) > 0 && len(p.r.Advice) < maxAdvice {
		p.r.advise("%s is attached only to the listener %s", r.Ref, strings.Join(others, " and "))
	}
}

// addNotAttached adds those parents of a route that have not taken it, and that the user may have meant.
func (t approach) addNotAttached(r *model.Route, meant func(model.RouteParent) bool) {
	way := t.r.Gateway
	add := func(parent, why string, advice ...string) {
		way.NotAttached = append(way.NotAttached, NotAttached{r.Ref.String(), parent, why})
		for _, text := range advice {
			if !slices.Contains(t.r.Advice, text) && len(way.NotAttached) <= maxAdvice {
				t.r.advise("%s", text)
			}
		}
	}
	if len(r.Parents) == 0 && meant(model.RouteParent{}) {
		add("", noParents, adviseParents)
	}
	for _, parent := range r.Parents {
		if why, advice := t.conditions().detached(r, parent); why != "" && meant(parent) {
			add(parent.Ref.String(), why, advice...)
			for _, text := range t.Assumed[parent.Ref.ObjectRef].Unchecked {
				t.r.uncheckedf("%s", text)
			}
			if c, ok := t.conditions().parentReported(r, parent).Get(model.Accepted); ok && t.Foreign {
				way.Reported = append(way.Reported, fmt.Sprintf("%s: %s", r.Ref, quoted(c, r.Generation)))
				if c.True {
					t.contradiction = fmt.Sprintf("the controller reports that it has accepted %s", r.Ref)
				}
			}
		}
	}
}

const noParents, adviseParents = "it has no parentRefs", "name a Gateway in spec.parentRefs"

// toOrphans ends a connection that is meant for routes without a served Gateway. It returns false if there are none.
func (t approach) toOrphans() bool {
	t.r.Gateway = &GatewayWay{}
	for r := range t.Snapshot.GatewayAPI.Routes.Values() {
		if r == t.to.route || t.to.route == nil && hasHost(r, t.to.host()) {
			t.addNotAttached(r, func(p model.RouteParent) bool { return r == t.to.route || !ofMesh(p) })
		}
	}
	all := t.r.Gateway.NotAttached
	if len(all) == 0 {
		t.r.Gateway = nil
		return false
	}
	t.r.end(Refused, "nothing serves %s: %s", all[0].Route, all[0].Reason)
	return true
}

// ofMesh reports whether a parent is neither a Gateway nor a ListenerSet. Service meshes attach routes to Services.
func ofMesh(p model.RouteParent) bool {
	return p.Ref.Kind != "" && (p.Ref.Group != model.GatewayGroup ||
		p.Ref.Kind != model.KindGateway && p.Ref.Kind != model.KindListenerSet)
}

// detached says why a parent has not taken a route; empty if it has.
func (a conditions) detached(r *model.Route, p model.RouteParent) (why string, advice []string) {
	g := a.all.Gateway(p.Gateway)
	if g != nil {
		if why, advice = a.classless(g); why != "" {
			return why, advice
		}
	}
	switch {
	case len(p.Attachments) > 0:
		return "", nil
	case g == nil && p.Ref.Kind == model.KindGateway && !ofMesh(p):
		return "there is no " + p.Ref.ObjectRef.String(), a.missingGateway(p.Ref.ObjectName)
	case !p.Served || g == nil:
		return p.Unserved, nil
	}
	c, _ := p.Conditions.Get(model.Accepted)
	why = fmt.Sprintf("%s (%s)", c.Message, c.Reason)
	takes := func(l *model.Listener) bool {
		return l.Ref.Owner == p.Ref.ObjectRef && cmp.Or(p.Ref.Section, l.Ref.Name) == l.Ref.Name &&
			cmp.Or(p.Ref.Port, l.Port) == l.Port && slices.Contains(l.Kinds, r.Ref.Kind)
	}
	switch {
	case c.Reason == "NoMatchingParent":
		advice = []string{fmt.Sprintf("correct sectionName or port in the parentRefs of %s", r.Ref)}
	case c.Reason == "NotAllowedByListeners" && slices.ContainsFunc(g.AllListeners(), takes):
		advice = []string{fmt.Sprintf("let namespace %s in with allowedRoutes.namespaces of the listener in %s: "+
			"`from: All`, or `from: Selector` with a label that the namespace has", r.Ref.Namespace, p.Ref.ObjectRef)}
	case c.Reason == "NotAllowedByListeners":
		advice = []string{fmt.Sprintf("use a listener whose protocol and allowedRoutes.kinds take the kind %s; "+
			"%s has %s", r.Ref.Kind, g.Ref, listenerList(g))}
	case c.Reason == "NoMatchingListenerHostname":
		advice = []string{fmt.Sprintf("change the hostnames of %s (%s), or that of the listener", r.Ref,
			someOf(r.Hostnames))}
	}
	return why, advice
}

// classless says so if the class of a Gateway does not exist.
func (a conditions) classless(g *model.Gateway) (why string, advice []string) {
	if _, ok := a.all.Classes.Get(g.Class); ok || a.Assumed[g.Ref].MadeUp {
		return "", nil
	}
	why = fmt.Sprintf("there is no GatewayClass %q, which %s names", g.Class, g.Ref)
	var names []string
	for name := range a.all.Classes.All() {
		if !a.Assumed[model.ObjectRef{Kind: model.KindGatewayClass, ObjectName: model.ObjectName{Name: name}}].MadeUp {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return why, []string{"install an implementation of the Gateway API: Kubernetes has none of its own"}
	}
	return why, []string{"set spec.gatewayClassName to " + strings.Join(names, " or ")}
}

func (a conditions) missingGateway(n model.ObjectName) []string {
	var names []string
	for other := range a.all.Gateways.All() {
		switch {
		case other.Name == n.Name:
			return []string{fmt.Sprintf("Gateway %s is in namespace %s: add `namespace: %[2]s` to the parentRef", n.Name,
				other.Namespace)}
		case dns.Similar(other.Name, n.Name):
			return []string{fmt.Sprintf("did you mean Gateway %s?", other)}
		}
		names = append(names, other.String())
	}
	if len(names) == 0 {
		return []string{"create the Gateway"}
	}
	return []string{"create the Gateway, or name one of these in parentRefs: " + someOf(names)}
}

// vendorListener reports whether a listener has a protocol that only another controller knows.
func (a conditions) vendorListener(g *model.Gateway, l *model.Listener) bool {
	return !a.own(g) && (strings.Contains(string(l.Protocol), "/") || l.Protocol == "HBONE") // Istio's has no domain
}

// invalidListener says why a listener serves nothing.
func invalidListener(g *model.Gateway, l *model.Listener) (why string, advice []string) {
	c, _ := route.ListenerProblem(g, l)
	switch c.Reason {
	case "InvalidCertificateRef":
		advice = []string{"name a Secret of type kubernetes.io/tls in tls.certificateRefs; if cert-manager makes it, " +
			"`kubectl describe certificates -n " + l.Ref.Owner.Namespace + "` says what it waits for"}
	case "RefNotPermitted":
		advice = []string{fmt.Sprintf("create a ReferenceGrant in the namespace of the Secret, from the kind %s in "+
			"namespace %s", l.Ref.Owner.Kind, l.Ref.Owner.Namespace)}
	case "HostnameConflict", "ProtocolConflict":
		advice = []string{"give the listener a port or a hostname of its own"}
	}
	return fmt.Sprintf("%s is invalid: %s (%s)", l.Ref, c.Message, c.Reason), advice
}

// unknownBackend says why nothing is known about a backend that may well work; empty for other backends.
func (a conditions) unknownBackend(own bool, b model.RouteBackend) string {
	switch s := a.Snapshot.Service(b.Service); {
	case b.Problem.Is(model.BackendNotPermitted):
	case b.Kind != "Service" && !own:
		return "only the Gateway's controller knows this kind"
	case b.Kind == "Service" && !a.visible(b.Service.Namespace):
		return "this account may not list the Services of its namespace"
	case b.Kind == "Service" && !own && s != nil && s.Type == model.TypeExternalName:
		return "only some controllers follow an ExternalName, here to " + s.ExternalName
	case b.Kind == "Service" && !own && b.Problem.Is(model.BackendInvalid):
		return "minato could not use it, but the Gateway's controller may: " + b.Problem.Text
	}
	return ""
}

// invalidBackend says why a backend of a route cannot be used.
func (a conditions) invalidBackend(r model.ObjectRef, b model.RouteBackend) (why string, advice []string) {
	switch s := a.Snapshot.Service(b.Service); {
	case b.Kind != "Service":
	case b.Problem.Is(model.BackendNotPermitted):
		advice = []string{fmt.Sprintf("create a ReferenceGrant in namespace %s, with `from: [{group: %s, kind: %s, "+
			"namespace: %s}]` and `to: [{group: \"\", kind: Service, name: %s}]`", b.Service.Namespace,
			model.GatewayGroup, r.Kind, r.Namespace, b.Service.Name)}
	case b.Problem.Is(model.BackendMissing):
		for namespace := range a.Snapshot.Namespaces() {
			if a.Snapshot.Service(model.ServiceName{Namespace: namespace, Name: b.Service.Name}) != nil {
				advice = []string{fmt.Sprintf("Service %s is in namespace %s: add `namespace: %[2]s` to the backendRef, "+
					"and allow it by a ReferenceGrant there", b.Service.Name, namespace)}
			}
		}
		if advice == nil {
			advice = a.missingBackend(b.Service)
		}
	case b.Problem.Is(model.BackendPortMissing):
		advice = []string{fmt.Sprintf("the ports of Service %s are %s", s.Name, portList(s))}
	}
	return b.Problem.Text, advice
}
