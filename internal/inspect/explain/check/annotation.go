package check

import (
	"minato/internal/gather/facts"
	"minato/internal/model"
)

// The fields with minato's own annotations.
const (
	ownAnnotations            = "metadata.annotations"
	infrastructureAnnotations = "spec.infrastructure.annotations"
)

// annotations reports those findings of an object that are mistakes in minato's own annotations.
func (c *checker) annotations(in model.ObjectRef, field string, findings model.Findings) {
	for _, f := range findings {
		if f.Cause.Kind == model.KindAnnotation {
			c.problem(facts.ThirdPartyProblem{Finding: f, Object: in, Field: field}, Doubtful)
		}
	}
}

// objectAnnotations reports the mistakes in the metadata of an object of the Gateway API.
func (c *checker) objectAnnotations(o model.ObjectMeta) {
	if o.IgnoredAnnotations != nil {
		c.annotations(o.Ref, ownAnnotations, o.IgnoredAnnotations.Metadata)
	}
}

// infrastructureMistakes returns the mistakes in the annotations that minato copies from a Gateway to its Service.
// Another controller creates a Service of its own, which gets the findings instead.
func infrastructureMistakes(g *model.Gateway) model.Findings {
	if g.IgnoredAnnotations == nil || (g.Controller != "" && g.Controller != model.GatewayController) {
		return nil
	}
	return g.IgnoredAnnotations.Infrastructure
}

// skipCopiedAnnotations keeps the Service of a Gateway from repeating a mistake that must be fixed in the Gateway.
func (c *checker) skipCopiedAnnotations() {
	for g := range c.Snapshot.GatewayAPI.Gateways.Values() {
		service := model.ObjectRef{Kind: "Service", ObjectName: model.GatewayService(g.Ref.ObjectName)}
		for _, f := range infrastructureMistakes(g) {
			c.reported[facts.ThirdPartyProblem{Finding: f, Object: service, Field: ownAnnotations}] = true
		}
	}
}
