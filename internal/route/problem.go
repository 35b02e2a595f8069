package route

import (
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/ingress"
)

// Findings lists the mistakes in an Ingress, for its owner.
func (p *Plan) Findings(n model.IngressName) model.Findings {
	i := p.snapshot.Ingress(n)
	if i == nil {
		return nil
	}
	report := p.At(i.OwnAddress).ingresses.Report(i)
	all := report.Findings
	for _, name := range report.Pools {
		if problem := p.Pool(name).Problem; problem != nil {
			all = append(all, *problem)
		}
	}
	slices.SortFunc(all, func(a, b model.Finding) int { return strings.Compare(a.Text, b.Text) })
	return slices.Compact(all)
}

// BackendProblem says why an Ingress cannot use a backend; nil if it can. The Ingress need not be served.
func BackendProblem(s *model.Snapshot, i *model.Ingress, b model.IngressBackend) *model.Finding {
	return planPool(ingress.PoolName(i, b, model.Upstream{}), s.On(new(model.Node))).Problem
}

// Version increases from one plan to the next if an Ingress or its problems may have changed, but not with the
// endpoints of a Service.
func (p *Plan) Version() int { return p.version }
