package route

import (
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/ingress"
	"minato/internal/route/table"
)

// Findings returns the problems of an Ingress for its owner, sorted and without duplicates.
func (p *Plan) Findings(name model.IngressName) model.Findings {
	ing := p.snapshot.Ingress(name)
	if ing == nil {
		return nil
	}

	report := p.ClassView(ing.DedicatedClass).ingresses.Report(ing)
	findings := report.Findings
	isCanary := ing.Canary != nil
	for _, poolName := range report.Pools {
		pool := p.Pool(poolName)
		if problem := pool.problemFor(isCanary); problem != nil {
			findings = append(findings, *problem)
			continue
		}

		// Warn if an ExternalName Service points to an IP address, which ingress-nginx does not support. A pool with
		// poolName.Host set comes from proxy_pass, not from an ExternalName.
		_, err := netip.ParseAddr(pool.External.Host)
		externalNameIsIP := err == nil && poolName.Host == ""
		if externalNameIsIP && ing.TakenOver {
			findings = append(findings, model.ValueInvalid.Findingf("unlike minato, ingress-nginx 1.15 answers with error "+
				"503, because the externalName of Service %s is an address", poolName.Service))
		}
	}

	slices.SortFunc(findings, func(a, b model.Finding) int { return strings.Compare(a.Text, b.Text) })
	return slices.Compact(findings)
}

// LostHosts returns the sorted hosts in the rules of an Ingress that belong to another namespace.
func (p *Plan) LostHosts(ing *model.Ingress) []string {
	return p.ClassView(ing.DedicatedClass).ingresses.LostHosts(ing)
}

// BackendProblem returns why an Ingress cannot use a backend, or nil if it can. The Ingress need not be served.
func BackendProblem(s *model.Snapshot, ing *model.Ingress, backend model.IngressBackend) *model.Finding {
	name := ingress.PoolName(ing, backend, model.Upstream{})
	pool := planPool(name, s.ForNode(new(model.Node)))
	isCanary := ing.Canary != nil
	return pool.problemFor(isCanary)
}

// BackendPort returns the Service port that a backend of an Ingress refers to, or nil if there is none.
func BackendPort(s *model.Snapshot, ing *model.Ingress, backend model.IngressBackend) *model.Port {
	return poolServicePort(s, ingress.PoolName(ing, backend, model.Upstream{}))
}

// RouteBackendPort is like BackendPort, for a backend of a Gateway API route that the proxy serves.
func RouteBackendPort(s *model.Snapshot, backend model.RouteBackend) *model.Port {
	return poolServicePort(s, table.PoolName{Service: backend.Service, Port: backend.Port})
}

func poolServicePort(s *model.Snapshot, name table.PoolName) *model.Port {
	if svc := s.Service(name.Service); svc != nil {
		return findServicePort(svc, name, model.TCP)
	}
	return nil
}

// IngressVersion returns a counter that increases whenever an Ingress or its problems may have changed. It stays the
// same if only the endpoints of a Service change.
func (p *Plan) IngressVersion() int { return p.ingressVersion }
