package route

import (
	"slices"

	"minato/internal/model"
	"minato/internal/route/ingress"
)

// report returns what the compiler of its address has found out about an Ingress.
func (p *Plan) report(n model.IngressName) ingress.Report {
	i := p.snapshot.Ingress(n)
	if i == nil {
		return ingress.Report{}
	}
	return p.At(i.OwnAddress).ingresses.Report(i)
}

// Problems lists the mistakes in an Ingress, for its owner.
func (p *Plan) Problems(n model.IngressName) []string {
	report := p.report(n)
	all := report.Problems
	for _, name := range report.Pools {
		all = append(all, p.Pool(name).Problem)
	}
	all = slices.DeleteFunc(all, func(problem string) bool { return problem == "" })
	slices.Sort(all)
	return slices.Compact(all)
}

// Hints lists those Problems of an Ingress that it has with ingress-nginx too.
func (p *Plan) Hints(n model.IngressName) []string {
	return p.report(n).Hints
}

// Closes reports whether some requests for an Ingress are refused, because minato cannot give the protection that it
// asks for.
func (p *Plan) Closes(n model.IngressName) bool {
	return p.report(n).Closed
}

// Version increases from one plan to the next if an Ingress or its problems may have changed, but not with the
// endpoints of a Service.
func (p *Plan) Version() int { return p.version }
