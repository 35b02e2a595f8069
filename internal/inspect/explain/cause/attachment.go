package cause

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/text/typo"
)

// Conditions says why a route is not attached, and why a Gateway, a listener or a backend is invalid.
type Conditions struct{ Gateways }

// Conditions returns the diagnostics for Gateway API objects.
func (c *Cluster) Conditions() Conditions { return Conditions{c.Gateways()} }

// NoParentsReason and NoParentsAdvice are the cause and the advice for a route without parents.
const NoParentsReason, NoParentsAdvice = "it has no parentRefs", "name a Gateway in spec.parentRefs"

// IsMeshParent reports whether a parentRef names something other than a Gateway or a ListenerSet. That is usually a
// Service, to which a service mesh attaches routes.
func IsMeshParent(p model.RouteParent) bool {
	return p.Ref.Kind != "" && (p.Ref.Group != model.GatewayGroup ||
		(p.Ref.Kind != model.KindGateway && p.Ref.Kind != model.KindListenerSet))
}

// DiagnoseAttachment explains why route r is not attached to parent. The reason is empty if it is attached.
func (cs Conditions) DiagnoseAttachment(r *model.Route, parent model.RouteParent) (reason string, advice []string) {
	gateway := cs.API.Gateway(parent.Gateway)
	if gateway != nil {
		if reason, advice = cs.DiagnoseMissingClass(gateway); reason != "" {
			return reason, advice
		}
	}

	switch {
	case len(parent.Attachments) > 0:
		return "", nil
	case gateway == nil && parent.Ref.Kind == model.KindGateway && !IsMeshParent(parent):
		return "there is no " + parent.Ref.ObjectRef.String(), cs.missingGatewayAdvice(parent.Ref.ObjectName)
	case !parent.Served || gateway == nil:
		return parent.UnservedReason, nil
	}

	// The Gateway is served but has rejected the route. The Accepted condition says why.
	accepted, _ := parent.Conditions.Get(model.Accepted)
	reason = fmt.Sprintf("%s (%s)", accepted.Message, accepted.Reason)
	switch {
	case accepted.Reason == "NoMatchingParent":
		advice = []string{fmt.Sprintf("correct sectionName or port in the parentRefs of %s", r.Ref)}
	case parent.NamespaceRefused:
		advice = []string{fmt.Sprintf("let namespace %s in with allowedRoutes.namespaces of the listener in %s: "+
			"`from: All`, or `from: Selector` with a label that the namespace has", r.Ref.Namespace, parent.Ref.ObjectRef)}
	case accepted.Reason == "NotAllowedByListeners":
		advice = []string{fmt.Sprintf("use a listener whose protocol and allowedRoutes.kinds take the kind %s; "+
			"%s has %s", r.Ref.Kind, gateway.Ref, FormatListeners(gateway))}
	case accepted.Reason == "NoMatchingListenerHostname":
		advice = []string{fmt.Sprintf("change the hostnames of %s (%s), or that of the listener", r.Ref,
			explain.SummarizeList(r.Hostnames))}
	}
	return reason, advice
}

// DiagnoseMissingClass reports a Gateway whose GatewayClass does not exist. The reason is empty otherwise.
func (cs Conditions) DiagnoseMissingClass(g *model.Gateway) (reason string, advice []string) {
	if _, ok := cs.API.Classes.Get(g.Class); ok || cs.Assumptions[g.Ref].Synthesized {
		return "", nil
	}

	reason = fmt.Sprintf("there is no GatewayClass %q, which %s names", g.Class, g.Ref)
	var names []string
	for name := range cs.API.Classes.All() {
		ref := model.ObjectRef{Kind: model.KindGatewayClass, ObjectName: model.ObjectName{Name: name}}
		if !cs.Assumptions[ref].Synthesized {
			names = append(names, name)
		}
	}

	if len(names) == 0 {
		return reason, []string{"install an implementation of the Gateway API: Kubernetes has none of its own"}
	}
	return reason, []string{"set spec.gatewayClassName to " + strings.Join(names, " or ")}
}

// missingGatewayAdvice suggests which existing Gateway a parentRef to the missing Gateway n may mean.
func (cs Conditions) missingGatewayAdvice(n model.ObjectName) []string {
	var names []string
	for other := range cs.API.Gateways.All() {
		switch {
		case other.Name == n.Name:
			return []string{fmt.Sprintf("Gateway %s is in namespace %s: add `namespace: %[2]s` to the parentRef", n.Name,
				other.Namespace)}
		case typo.IsSimilar(other.Name, n.Name):
			return []string{fmt.Sprintf("did you mean Gateway %s?", other)}
		}
		names = append(names, other.String())
	}

	if len(names) == 0 {
		return []string{"create the Gateway"}
	}
	return []string{"create the Gateway, or name one of these in parentRefs: " + explain.SummarizeList(names)}
}

// IsThirdPartyListener reports whether a listener has a protocol that only another controller knows.
func (cs Conditions) IsThirdPartyListener(g *model.Gateway, l *model.Listener) bool {
	hasVendorProtocol := strings.Contains(string(l.Protocol), "/") || l.Protocol == "HBONE" // HBONE is Istio's protocol
	return !cs.IsManaged(g) && hasVendorProtocol
}

// DiagnoseListener explains why an invalid listener is not served.
func (cs Conditions) DiagnoseListener(g *model.Gateway, l *model.Listener) (reason string, advice []string) {
	c, _ := route.ListenerProblem(g, l)
	switch c.Reason {
	case "InvalidCertificateRef":
		advice = []string{"name a Secret of type kubernetes.io/tls in tls.certificateRefs" +
			cs.KubectlAdvice("; if cert-manager makes it, `kubectl describe certificates -n %s` says what it waits for",
				l.Ref.Owner.Namespace)}
	case "RefNotPermitted":
		advice = []string{fmt.Sprintf("create a ReferenceGrant in the namespace of the Secret, from the kind %s in "+
			"namespace %s", l.Ref.Owner.Kind, l.Ref.Owner.Namespace)}
	case "HostnameConflict", "ProtocolConflict":
		advice = []string{"give the listener a port or a hostname of its own"}
	}
	return fmt.Sprintf("%s is invalid: %s (%s)", l.Ref, c.Message, c.Reason), advice
}

// DiagnoseListenerAuth returns why minato cannot ask an ExternalAuth server of a listener, or "" if it knows no reason.
// It checks the servers' endpoints only if plan is not nil.
func (cs Conditions) DiagnoseListenerAuth(g *model.Gateway, l *model.Listener, plan *route.Plan) string {
	for _, auth := range l.Auth {
		switch {
		case !cs.IsManaged(g) || cs.UnknownBackendReason(true, auth.Server) != "":
		case auth.Server.Problem != nil:
			return "the server of ExternalAuth cannot be asked: " + auth.Server.Problem.Text
		case plan != nil:
			if failure := plan.AuthFailure(&model.RouteRule{Auth: &auth.Server}); failure != "" {
				return failure
			}
		}
	}
	return ""
}

// UnknownBackendReason says why explain cannot check a backendRef, for example because only a third-party controller
// knows its kind. It returns "" if the backendRef can be checked. managed says whether minato serves the Gateway.
func (cs Conditions) UnknownBackendReason(managed bool, b model.RouteBackend) string {
	switch s := cs.Snapshot.Service(b.Service); {
	case b.Problem.Is(model.BackendNotPermitted): // a missing ReferenceGrant is a certain failure
	case b.Kind != "Service" && !managed:
		return "only the Gateway's controller knows this kind"
	case b.Kind == "Service" && !cs.IsNamespaceVisible(b.Service.Namespace):
		return "this account may not list the Services of its namespace"
	case b.Kind == "Service" && !managed && s != nil && s.Type == model.TypeExternalName:
		return "only some controllers follow an ExternalName, here to " + s.ExternalName
	case b.Kind == "Service" && !managed && b.Problem.Is(model.BackendInvalid):
		return "minato could not use it, but the Gateway's controller may: " + b.Problem.Text
	}
	return ""
}

// DiagnoseBackend says why a backend of a route cannot be used.
func (cs Conditions) DiagnoseBackend(r model.ObjectRef, b model.RouteBackend) (reason string, advice []string) {
	switch s := cs.Snapshot.Service(b.Service); {
	case b.Kind != "Service":
	case b.Problem.Is(model.BackendNotPermitted):
		advice = []string{fmt.Sprintf("create a ReferenceGrant in namespace %s, with `from: [{group: %s, kind: %s, "+
			"namespace: %s}]` and `to: [{group: \"\", kind: Service, name: %s}]`", b.Service.Namespace,
			model.GatewayGroup, r.Kind, r.Namespace, b.Service.Name)}
	case b.Problem.Is(model.BackendMissing) && strings.Contains(b.Service.Name, "."):
		name, rest, _ := strings.Cut(b.Service.Name, ".")
		namespace, _, _ := strings.Cut(rest, ".")
		advice = []string{fmt.Sprintf("a backendRef takes no DNS name: write `name: %s` and `namespace: %s`; another "+
			"namespace must allow it by a ReferenceGrant", name, namespace)}
	case b.Problem.Is(model.BackendMissing):
		for namespace := range cs.Snapshot.Namespaces() {
			if cs.Snapshot.Service(model.ServiceName{Namespace: namespace, Name: b.Service.Name}) != nil {
				advice = []string{fmt.Sprintf("Service %s is in namespace %s: add `namespace: %[2]s` to the backendRef, "+
					"and allow it by a ReferenceGrant there", b.Service.Name, namespace)}
			}
		}
		if advice == nil {
			advice = cs.Ingresses().MissingBackendAdvice(b.Service, model.Port{Port: b.Port})
		}
	case b.Problem.Is(model.BackendPortMissing):
		advice = []string{fmt.Sprintf("in the backendRef, name a port of Service %s: %s", s.Name, explain.FormatPorts(s))}
	}
	return b.Problem.Text, advice
}

// DiagnoseListenerConflict explains why route r gets no connections from a TCP or UDP listener: an older route gets
// them all. The reason is empty if there is no such conflict. r may be nil.
func DiagnoseListenerConflict(r *model.Route, g *model.Gateway, l *model.Listener) (reason, advice string) {
	winner := g.ForwardingRoute(l)
	if r == nil || winner.Name == "" || winner == r.Ref || winner.Kind != r.Ref.Kind {
		return "", ""
	}
	return fmt.Sprintf("gets no connections from %s: they all go to the older %s", l.Ref, winner),
		"give each route a listener of its own, or list all backends with weights in one route"
}

// DiagnoseBackendPolicy explains why a BackendTLSPolicy is not accepted, or which of its references is unresolved. The
// reason is empty if the policy is valid.
func (cs Conditions) DiagnoseBackendPolicy(p *model.BackendTLSPolicy) (reason, field string, advice []string) {
	// Passing generation 0 makes FindFalseCondition consider outdated conditions too.
	c, isFalse := FindFalseCondition(p.Conditions, model.Accepted, 0)
	reason, field = "is not accepted", "spec.validation"
	if !isFalse {
		c, isFalse = FindFalseCondition(p.Conditions, model.ResolvedRefs, 0)
		if !isFalse {
			return "", "", nil
		}
		reason = "has an unresolved reference"
	}

	if c.Reason == "TargetNotFound" || c.Reason == "Conflicted" {
		field = "spec.targetRefs"
	}

	for _, t := range p.Targets {
		if cs.targetsUnknownPort(t) {
			advice = append(advice, fmt.Sprintf("in %s, set sectionName to the name of a port, or remove it; the ports of "+
				"Service %s are %s", p.Ref, t.Service, explain.FormatPorts(cs.Snapshot.Service(t.Service))))
		}
	}
	return fmt.Sprintf("%s: %s (%s)", reason, c.Message, c.Reason), field, advice
}

// targetsUnknownPort reports whether a target names a port that its Service does not have.
func (cs Conditions) targetsUnknownPort(t model.PolicyTarget) bool {
	s := cs.Snapshot.Service(t.Service)
	return s != nil && t.Section != "" &&
		!slices.ContainsFunc(s.Ports, func(p model.Port) bool { return p.Name == t.Section })
}

// PolicyTargetsBackend reports whether a BackendTLSPolicy is meant for a backend. That includes a policy for the right
// Service whose sectionName matches none of its ports.
func (cs Conditions) PolicyTargetsBackend(p *model.BackendTLSPolicy, b model.RouteBackend) bool {
	s := cs.Snapshot.Service(b.Service)
	return s != nil && b.Kind == "Service" && slices.ContainsFunc(p.Targets, func(t model.PolicyTarget) bool {
		named := func(port model.Port) bool { return port.Port == b.Port && port.Name == t.Section }
		return t.Service == b.Service && (t.Section == "" || cs.targetsUnknownPort(t) || slices.ContainsFunc(s.Ports, named))
	})
}
