package route

import (
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/ingress"
	"minato/internal/route/table"
)

// Findings lists the mistakes in an Ingress, for its owner.
func (p *Plan) Findings(n model.IngressName) model.Findings {
	i := p.snapshot.Ingress(n)
	if i == nil {
		return nil
	}

	report := p.ClassView(i.DedicatedClass).ingresses.Report(i)
	all := report.Findings
	for _, name := range report.Pools {
		if problem := p.Pool(name).problemFor(i.Canary != nil); problem != nil {
			all = append(all, *problem)
		} else if _, err := netip.ParseAddr(p.Pool(name).External.Host); err == nil && i.TakenOver && name.Host == "" {
			all = append(all, model.ValueInvalid.Findingf("unlike minato, ingress-nginx 1.15 answers with error 503, "+
				"because the externalName of Service %s is an address", name.Service))
		}
	}

	slices.SortFunc(all, func(a, b model.Finding) int { return strings.Compare(a.Text, b.Text) })
	return slices.Compact(all)
}

// BackendProblem says why an Ingress cannot use a backend; nil if it can. The Ingress need not be served.
func BackendProblem(s *model.Snapshot, i *model.Ingress, b model.IngressBackend) *model.Finding {
	return planPool(ingress.PoolName(i, b, model.Upstream{}), s.ForNode(new(model.Node))).problemFor(i.Canary != nil)
}

// BackendPort returns the port of the Service that a backend of an Ingress names; nil if there is none.
func BackendPort(s *model.Snapshot, i *model.Ingress, b model.IngressBackend) *model.Port {
	return poolServicePort(s, ingress.PoolName(i, b, model.Upstream{}))
}

// RouteBackendPort is BackendPort for a route that the proxy serves.
func RouteBackendPort(s *model.Snapshot, b model.RouteBackend) *model.Port {
	return poolServicePort(s, table.PoolName{Service: b.Service, Port: b.Port})
}

func poolServicePort(s *model.Snapshot, n table.PoolName) *model.Port {
	if svc := s.Service(n.Service); svc != nil {
		return findServicePort(svc, n, model.TCP)
	}
	return nil
}

// IngressVersion increases from one plan to the next if an Ingress or its problems may have changed, but not with the
// endpoints of a Service.
func (p *Plan) IngressVersion() int { return p.ingressVersion }
