package gateway

import (
	"cmp"
	"slices"
	"strings"

	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// backendResolver resolves the backendRefs of one route, or the ExternalAuth server of a listener.
type backendResolver struct {
	*resolveJob
	owner              *spec             // the route, Gateway or ListenerSet that has the backendRefs
	proxyDialsBackends bool              // false for TCP, UDP and TLS passthrough, which ignore BackendTLSPolicies
	unresolvedRefs     problems          // reported in the route's ResolvedRefs condition
	ignoredSettings    []string          // reported in the route's Accepted condition
	dependencyGroups   []model.ObjectRef // groups that the route must be added to in the Graph
}

// lookupService returns a Service, or nil if it does not exist, and records the dependency on it.
func (j *resolveJob) lookupService(name model.ServiceName) *model.Service {
	j.dependOn(model.ObjectRef{Kind: KindService, ObjectName: name})
	return j.Service(name)
}

// resolveRules returns a copy of the rules in which every backend has an Upstream or a Problem. The copy is deep, so
// that the route stored in the Graph stays unchanged.
func (b *backendResolver) resolveRules(rules []model.RouteRule) []model.RouteRule {
	rules = slices.Clone(rules)
	for i := range rules {
		rule := &rules[i]

		rule.Backends = slices.Clone(rule.Backends)
		for k := range rule.Backends {
			b.resolveBackend(&rule.Backends[k], rule.Policy.Upstream)
		}

		if rule.Auth != nil {
			rule.Auth = new(*rule.Auth)
			b.resolveBackend(rule.Auth, model.Upstream{})
			if rule.Auth.Problem != nil {
				rule.Problem = cmp.Or(rule.Problem, "the server of ExternalAuth cannot be asked: "+rule.Auth.Problem.Text)
			}
		}

		rule.Mirrors = slices.Clone(rule.Mirrors)
		for k := range rule.Mirrors {
			b.resolveBackend(&rule.Mirrors[k].Backend, rule.Policy.Upstream)
		}

		if rule.HasProtectionFilter() { // last, because lastProtection compares the resolved rule
			b.resolveProtection(i, rule)
		}
	}
	return rules
}

// resolveBackend sets the Upstream of a backend, or its Problem if the backend cannot be used.
func (b *backendResolver) resolveBackend(backend *model.RouteBackend, timeouts model.Upstream) {
	port, p := b.findServicePort(backend)
	if p == nil {
		backend.Upstream = timeouts
		p = b.chooseProtocol(backend, port)
	}
	if p == nil {
		return
	}

	code := model.BackendInvalid
	switch v1.RouteConditionReason(p.reason) {
	case v1.RouteReasonRefNotPermitted:
		code = model.BackendNotPermitted
	case v1.RouteReasonBackendNotFound:
		code = model.BackendMissing
		if b.Service(backend.Service) != nil {
			code = model.BackendPortMissing
		}
	}

	finding := code.Findingf("%s", p.message).CausedBy(backend.Kind, backend.Service)
	backend.Problem = &finding
	b.unresolvedRefs.add(p)
}

// findServicePort returns the Service port that a backend refers to, or the reason why the route cannot use it.
func (b *backendResolver) findServicePort(backend *model.RouteBackend) (model.Port, *problem) {
	target := model.ObjectRef{Kind: backend.Kind, ObjectName: backend.Service}
	if target.Kind != KindService {
		return model.Port{}, problemf(v1.RouteReasonInvalidKind, "%s cannot be a backend; minato only uses Services", target)
	}
	if p := b.checkGrant(b.owner.Ref, target); p != nil {
		return model.Port{}, p
	}

	svc := b.lookupService(backend.Service)
	switch {
	case svc == nil:
		return model.Port{}, problemf(v1.RouteReasonBackendNotFound, "there is no %s", target)
	case svc.Type == model.TypeExternalName: // an ExternalName could point at any host (CVE-2021-25740)
		return model.Port{}, problemf(v1.RouteReasonInvalidKind, "%s has the type ExternalName, which cannot be a "+
			"backend; name a Service with a selector or with EndpointSlices", target)
	}

	protocol := model.TCP
	if b.Ref.Kind == model.KindUDPRoute {
		protocol = model.UDP
	}
	i := slices.IndexFunc(svc.Ports, func(p model.Port) bool { return p.Port == backend.Port && p.Protocol == protocol })
	if i < 0 {
		return model.Port{}, problemf(v1.RouteReasonBackendNotFound, "%s has no %s port %d", target,
			strings.ToUpper(protocol.String()), backend.Port)
	}

	// The port exists, but it fails closed if the Service has a restriction that minato cannot enforce.
	port := svc.Ports[i]
	restricted := b.findServiceRestrictions(svc)
	return port, restricted.failClosedProblem(port.Name)
}

// chooseProtocol sets the protocol and TLS settings that the proxy uses for a backend. They follow from the port's
// appProtocol and BackendTLSPolicy.
func (b *backendResolver) chooseProtocol(backend *model.RouteBackend, port model.Port) *problem {
	if !b.proxyDialsBackends {
		return nil
	}

	upstream := &backend.Upstream
	appProtocol := strings.ToLower(port.AppProtocol)
	isHTTP := b.Ref.Kind != model.KindTLSRoute
	portUsesHTTP2 := slices.Contains([]string{"kubernetes.io/h2c", "h2c", "http2", "grpc"}, appProtocol)
	isHTTP2 := b.Ref.Kind == model.KindGRPCRoute || (isHTTP && portUsesHTTP2)
	if isHTTP2 {
		upstream.Protocol = model.GRPC // model.GRPC means any cleartext HTTP/2, not only gRPC
	}

	policy := b.findTLSPolicy(backend.Service, port.Name)
	switch {
	case policy != nil && policy.problem != "":
		// Fail the backend, but leave the route's status alone. The BackendTLSPolicy's own status reports the problem.
		backend.Problem = new(model.BackendInvalid.Findingf("%s", policy.problem))
	case policy != nil:
		upstream.Protocol = model.HTTPS
		upstream.ServerName = policy.serverName
		upstream.Trust = policy.trust
		if isHTTP2 {
			upstream.Protocol = model.GRPCS
		}
	case isHTTP && (appProtocol == "https" || appProtocol == "kubernetes.io/wss"):
		return problemf(v1.RouteReasonUnsupportedProtocol, "port %d of Service %s has the appProtocol %s, so it needs a "+
			"BackendTLSPolicy", port.Port, backend.Service, port.AppProtocol)
	}
	return nil
}

// findTLSPolicy returns the settings of the oldest BackendTLSPolicy that targets the named port. It falls back to the
// oldest policy for the whole Service, and returns nil if there is none.
func (b *backendResolver) findTLSPolicy(service model.ServiceName, portName string) *backendTLS {
	policies := b.groupMembersByAge(model.ObjectRef{Kind: groupTLSPolicies, ObjectName: service})

	// Record that this route uses the Service. Each BackendTLSPolicy needs that to list the route's Gateways in its
	// status.
	routes := model.ObjectRef{Kind: groupBackendTLSRoutes, ObjectName: service}
	if len(policies) > 0 && !slices.Contains(b.dependencyGroups, routes) {
		b.dependencyGroups = append(b.dependencyGroups, routes)
	}

	for _, section := range []string{portName, ""} {
		target := model.PolicyTarget{Service: service, Section: section}
		for _, policy := range policies {
			if slices.Contains(policy.serviceTargets(), target) {
				b.dependOn(policy.Ref)
				return policy.tlsSettings
			}
		}
	}
	return nil
}
