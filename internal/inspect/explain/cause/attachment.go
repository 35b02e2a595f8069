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

// Conditions returns the causes for the Gateway API.
func (c *Cluster) Conditions() Conditions { return Conditions{c.Gateways()} }

// NoParentsReason and NoParentsAdvice are the cause and the advice for a route without parents.
const NoParentsReason, NoParentsAdvice = "it has no parentRefs", "name a Gateway in spec.parentRefs"

// IsMeshParent reports whether a parent is neither a Gateway nor a ListenerSet. Service meshes attach routes to
// Services.
func IsMeshParent(p model.RouteParent) bool {
	return p.Ref.Kind != "" && (p.Ref.Group != model.GatewayGroup ||
		(p.Ref.Kind != model.KindGateway && p.Ref.Kind != model.KindListenerSet))
}

// DiagnoseAttachment says why a parent has not taken a route; empty if it has.
func (a Conditions) DiagnoseAttachment(r *model.Route, p model.RouteParent) (why string, advice []string) {
	g := a.All.Gateway(p.Gateway)
	if g != nil {
		if why, advice = a.DiagnoseMissingClass(g); why != "" {
			return why, advice
		}
	}

	switch {
	case len(p.Attachments) > 0:
		return "", nil
	case g == nil && p.Ref.Kind == model.KindGateway && !IsMeshParent(p):
		return "there is no " + p.Ref.ObjectRef.String(), a.missingGateway(p.Ref.ObjectName)
	case !p.Served || g == nil:
		return p.UnservedReason, nil
	}

	c, _ := p.Conditions.Get(model.Accepted)
	why = fmt.Sprintf("%s (%s)", c.Message, c.Reason)
	switch {
	case c.Reason == "NoMatchingParent":
		advice = []string{fmt.Sprintf("correct sectionName or port in the parentRefs of %s", r.Ref)}
	case p.NamespaceRefused:
		advice = []string{fmt.Sprintf("let namespace %s in with allowedRoutes.namespaces of the listener in %s: "+
			"`from: All`, or `from: Selector` with a label that the namespace has", r.Ref.Namespace, p.Ref.ObjectRef)}
	case c.Reason == "NotAllowedByListeners":
		advice = []string{fmt.Sprintf("use a listener whose protocol and allowedRoutes.kinds take the kind %s; "+
			"%s has %s", r.Ref.Kind, g.Ref, FormatListeners(g))}
	case c.Reason == "NoMatchingListenerHostname":
		advice = []string{fmt.Sprintf("change the hostnames of %s (%s), or that of the listener", r.Ref,
			explain.SummarizeList(r.Hostnames))}
	}
	return why, advice
}

// DiagnoseMissingClass says so if the class of a Gateway does not exist.
func (a Conditions) DiagnoseMissingClass(g *model.Gateway) (why string, advice []string) {
	if _, ok := a.All.Classes.Get(g.Class); ok || a.Assumptions[g.Ref].Synthesized {
		return "", nil
	}

	why = fmt.Sprintf("there is no GatewayClass %q, which %s names", g.Class, g.Ref)
	var names []string
	for name := range a.All.Classes.All() {
		if !a.Assumptions[model.ObjectRef{
			Kind:       model.KindGatewayClass,
			ObjectName: model.ObjectName{Name: name},
		}].Synthesized {
			names = append(names, name)
		}
	}

	if len(names) == 0 {
		return why, []string{"install an implementation of the Gateway API: Kubernetes has none of its own"}
	}
	return why, []string{"set spec.gatewayClassName to " + strings.Join(names, " or ")}
}

func (a Conditions) missingGateway(n model.ObjectName) []string {
	var names []string
	for other := range a.All.Gateways.All() {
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
func (a Conditions) IsThirdPartyListener(g *model.Gateway, l *model.Listener) bool {
	return !a.IsManaged(g) && (strings.Contains(string(l.Protocol), "/") || l.Protocol == "HBONE") // Istio's has no domain
}

// DiagnoseListener says why a listener serves nothing.
func (a Conditions) DiagnoseListener(g *model.Gateway, l *model.Listener) (why string, advice []string) {
	c, _ := route.ListenerProblem(g, l)
	switch c.Reason {
	case "InvalidCertificateRef":
		advice = []string{"name a Secret of type kubernetes.io/tls in tls.certificateRefs" +
			a.KubectlAdvice("; if cert-manager makes it, `kubectl describe certificates -n %s` says what it waits for",
				l.Ref.Owner.Namespace)}
	case "RefNotPermitted":
		advice = []string{fmt.Sprintf("create a ReferenceGrant in the namespace of the Secret, from the kind %s in "+
			"namespace %s", l.Ref.Owner.Kind, l.Ref.Owner.Namespace)}
	case "HostnameConflict", "ProtocolConflict":
		advice = []string{"give the listener a port or a hostname of its own"}
	}
	return fmt.Sprintf("%s is invalid: %s (%s)", l.Ref, c.Message, c.Reason), advice
}

// UnknownBackendReason says why nothing is known about a backend that may well work; empty for other backends.
func (a Conditions) UnknownBackendReason(own bool, b model.RouteBackend) string {
	switch s := a.Snapshot.Service(b.Service); {
	case b.Problem.Is(model.BackendNotPermitted):
	case b.Kind != "Service" && !own:
		return "only the Gateway's controller knows this kind"
	case b.Kind == "Service" && !a.IsNamespaceVisible(b.Service.Namespace):
		return "this account may not list the Services of its namespace"
	case b.Kind == "Service" && !own && s != nil && s.Type == model.TypeExternalName:
		return "only some controllers follow an ExternalName, here to " + s.ExternalName
	case b.Kind == "Service" && !own && b.Problem.Is(model.BackendInvalid):
		return "minato could not use it, but the Gateway's controller may: " + b.Problem.Text
	}
	return ""
}

// DiagnoseBackend says why a backend of a route cannot be used.
func (a Conditions) DiagnoseBackend(r model.ObjectRef, b model.RouteBackend) (why string, advice []string) {
	switch s := a.Snapshot.Service(b.Service); {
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
		for namespace := range a.Snapshot.Namespaces() {
			if a.Snapshot.Service(model.ServiceName{Namespace: namespace, Name: b.Service.Name}) != nil {
				advice = []string{fmt.Sprintf("Service %s is in namespace %s: add `namespace: %[2]s` to the backendRef, "+
					"and allow it by a ReferenceGrant there", b.Service.Name, namespace)}
			}
		}
		if advice == nil {
			advice = a.Ingresses().MissingBackendAdvice(b.Service, model.Port{Port: b.Port})
		}
	case b.Problem.Is(model.BackendPortMissing):
		advice = []string{fmt.Sprintf("in the backendRef, name a port of Service %s: %s", s.Name, explain.FormatPorts(s))}
	}
	return b.Problem.Text, advice
}

// DiagnoseListenerConflict says so if an older route gets the connections of a TCP or UDP listener; empty if none does.
// r may be nil.
func DiagnoseListenerConflict(r *model.Route, g *model.Gateway, l *model.Listener) (why, advice string) {
	to := g.ForwardingRoute(l)
	if r == nil || to.Name == "" || to == r.Ref || to.Kind != r.Ref.Kind {
		return "", ""
	}
	return fmt.Sprintf("gets no connections from %s: they all go to the older %s", l.Ref, to),
		"give each route a listener of its own, or list all backends with weights in one route"
}

// DiagnoseBackendPolicy says why a BackendTLSPolicy is not accepted, or which reference is unresolved; empty if all is
// well.
func (a Conditions) DiagnoseBackendPolicy(p *model.BackendTLSPolicy) (why, field string, advice []string) {
	c, refused := FindFalseCondition(p.Conditions, model.Accepted, 0)
	why, field = "is not accepted", "spec.validation"
	if !refused {
		if c, refused = FindFalseCondition(p.Conditions, model.ResolvedRefs, 0); !refused {
			return "", "", nil
		}
		why = "has an unresolved reference"
	}

	if c.Reason == "TargetNotFound" || c.Reason == "Conflicted" {
		field = "spec.targetRefs"
	}

	for _, t := range p.Targets {
		if a.lacksSection(t) {
			advice = append(advice, fmt.Sprintf("in %s, set sectionName to the name of a port, or remove it; the ports of "+
				"Service %s are %s", p.Ref, t.Service, explain.FormatPorts(a.Snapshot.Service(t.Service))))
		}
	}
	return fmt.Sprintf("%s: %s (%s)", why, c.Message, c.Reason), field, advice
}

// lacksSection reports whether a target names a port that its Service does not have.
func (a Conditions) lacksSection(t model.PolicyTarget) bool {
	s := a.Snapshot.Service(t.Service)
	return s != nil && t.Section != "" &&
		!slices.ContainsFunc(s.Ports, func(p model.Port) bool { return p.Name == t.Section })
}

// PolicyTargetsBackend reports whether a policy names the port of a backend, or a port that the backend's Service does
// not have.
func (a Conditions) PolicyTargetsBackend(p *model.BackendTLSPolicy, b model.RouteBackend) bool {
	s := a.Snapshot.Service(b.Service)
	return s != nil && b.Kind == "Service" && slices.ContainsFunc(p.Targets, func(t model.PolicyTarget) bool {
		named := func(port model.Port) bool { return port.Port == b.Port && port.Name == t.Section }
		return t.Service == b.Service && (t.Section == "" || a.lacksSection(t) || slices.ContainsFunc(s.Ports, named))
	})
}
