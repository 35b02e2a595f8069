package gateway

import (
	"cmp"
	"slices"
	"strings"

	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// backendResolver looks up the backends of one route.
type backendResolver struct {
	*join
	proxyConnects bool // the proxy opens its own connections to them, so BackendTLSPolicies count
	unresolved    problems
	groups        []model.ObjectRef // of the route
}

func (j *join) lookupService(name model.ServiceName) *model.Service {
	j.dependOn(model.ObjectRef{Kind: KindService, ObjectName: name})
	return j.Service(name)
}

// resolveRules returns a copy of the rules in which every backend has an Upstream or a Problem.
func (b *backendResolver) resolveRules(rules []model.RouteRule) []model.RouteRule {
	rules = slices.Clone(rules)
	for i := range rules {
		r := &rules[i]
		r.Backends, r.Mirrors = slices.Clone(r.Backends), slices.Clone(r.Mirrors)
		for k := range r.Backends {
			b.resolveBackend(&r.Backends[k], r.Policy.Upstream)
		}

		if r.Auth != nil {
			r.Auth = new(*r.Auth)
			b.resolveBackend(r.Auth, model.Upstream{})
			if r.Auth.Problem != nil {
				r.Problem = cmp.Or(r.Problem, "the server of ExternalAuth cannot be asked: "+r.Auth.Problem.Text)
			}
		}

		for k := range r.Mirrors {
			b.resolveBackend(&r.Mirrors[k].Backend, r.Policy.Upstream)
		}
	}
	return rules
}

func (b *backendResolver) resolveBackend(backend *model.RouteBackend, timeouts model.Upstream) {
	port, p := b.findServicePort(backend)
	if p == nil {
		backend.Upstream = timeouts
		p = b.chooseProtocol(backend, port)
	}

	if p != nil {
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
		backend.Problem = new(code.Findingf("%s", p.message).CausedBy(backend.Kind, backend.Service))
		b.unresolved.add(p)
	}
}

// findServicePort finds the port of the Service that a backend names.
func (b *backendResolver) findServicePort(backend *model.RouteBackend) (model.Port, *problem) {
	to := model.ObjectRef{Kind: backend.Kind, ObjectName: backend.Service}
	if to.Kind != KindService {
		return model.Port{}, problemf(v1.RouteReasonInvalidKind, "%s cannot be a backend; minato only uses Services", to)
	}
	if p := b.checkGrant(b.Ref, to); p != nil {
		return model.Port{}, p
	}

	svc := b.lookupService(backend.Service)
	protocol := model.TCP
	if b.Ref.Kind == model.KindUDPRoute {
		protocol = model.UDP
	}

	switch {
	case svc == nil:
		return model.Port{}, problemf(v1.RouteReasonBackendNotFound, "there is no %s", to)
	case svc.Type == model.TypeExternalName: // it could lead anywhere (CVE-2021-25740)
		return model.Port{}, problemf(v1.RouteReasonInvalidKind, "%s has the type ExternalName, which cannot be a "+
			"backend; name a Service with a selector or with EndpointSlices", to)
	}

	i := slices.IndexFunc(svc.Ports, func(p model.Port) bool { return p.Port == backend.Port && p.Protocol == protocol })
	if i < 0 {
		return model.Port{}, problemf(v1.RouteReasonBackendNotFound, "%s has no %s port %d", to,
			strings.ToUpper(protocol.String()), backend.Port)
	}

	p := b.findServiceRestrictions(svc)
	return svc.Ports[i], p.failClosedProblem(svc.Ports[i].Name)
}

// chooseProtocol says how the proxy talks to a backend, by its appProtocol and its BackendTLSPolicy.
func (b *backendResolver) chooseProtocol(backend *model.RouteBackend, port model.Port) *problem {
	if !b.proxyConnects {
		return nil
	}

	u := &backend.Upstream
	application := strings.ToLower(port.AppProtocol)
	http := b.Ref.Kind != model.KindTLSRoute
	http2 := b.Ref.Kind == model.KindGRPCRoute ||
		(http && slices.Contains([]string{"kubernetes.io/h2c", "h2c", "http2", "grpc"}, application))
	if http2 {
		u.Protocol = model.GRPC
	}

	switch policy := b.findTLSPolicy(backend.Service, port.Name); {
	case policy != nil && policy.problem != "":
		backend.Problem = new(model.BackendInvalid.Findingf("%s", policy.problem)) // the policy's status reports it
	case policy != nil:
		u.Protocol = model.HTTPS
		u.ServerName = policy.serverName
		u.Trust = policy.trust
		if http2 {
			u.Protocol = model.GRPCS
		}
	case http && (application == "https" || application == "kubernetes.io/wss"):
		return problemf(v1.RouteReasonUnsupportedProtocol, "port %d of Service %s has the appProtocol %s, so it needs a "+
			"BackendTLSPolicy", port.Port, backend.Service, port.AppProtocol)
	}
	return nil
}

// findTLSPolicy returns the oldest policy for a port by its name, or else the oldest one for the whole Service.
func (b *backendResolver) findTLSPolicy(service model.ServiceName, port string) *backendTLS {
	all := b.membersByAge(model.ObjectRef{Kind: groupTLSPolicies, ObjectName: service})
	if group := (model.ObjectRef{Kind: groupTLSRoutes, ObjectName: service}); len(all) > 0 && !slices.Contains(b.groups, group) {
		b.groups = append(b.groups, group)
	}
	for _, section := range []string{port, ""} {
		for _, v := range all {
			if slices.Contains(v.serviceTargets(), model.PolicyTarget{Service: service, Section: section}) {
				b.dependOn(v.Ref)
				return v.tlsSettings
			}
		}
	}
	return nil
}
