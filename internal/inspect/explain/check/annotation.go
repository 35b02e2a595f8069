package check

import (
	"minato/internal/gather/facts"
	"minato/internal/model"
)

// The fields with minato's own annotations.
const (
	metadataAnnotationsField       = "metadata.annotations"
	infrastructureAnnotationsField = "spec.infrastructure.annotations"
)

// reportAnnotationErrors reports those findings of an object that are mistakes in minato's own annotations.
func (c *checker) reportAnnotationErrors(object model.ObjectRef, field string, findings model.Findings) {
	for _, f := range findings {
		if f.Cause.Kind == model.KindAnnotation {
			c.addProblemOnce(facts.ThirdPartyProblem{Finding: f, Object: object, Field: field}, Doubtful)
		}
	}
}

// checkObjectAnnotations reports the mistakes in the metadata of an object of the Gateway API.
func (c *checker) checkObjectAnnotations(o model.ObjectMeta) {
	if o.IgnoredAnnotations != nil {
		c.reportAnnotationErrors(o.Ref, metadataAnnotationsField, o.IgnoredAnnotations.Metadata)
	}
}

// infrastructureAnnotationErrors returns the mistakes in the annotations that minato copies from a Gateway to its Service.
// Another controller creates a Service of its own, which gets the findings instead.
func infrastructureAnnotationErrors(g *model.Gateway) model.Findings {
	if g.IgnoredAnnotations == nil || (g.Controller != "" && g.Controller != model.GatewayController) {
		return nil
	}
	return g.IgnoredAnnotations.Infrastructure
}

// skipCopiedAnnotations keeps the Service of a Gateway from repeating a mistake that must be fixed in the Gateway.
func (c *checker) skipCopiedAnnotations() {
	for g := range c.Snapshot.GatewayAPI.Gateways.Values() {
		service := model.ObjectRef{Kind: "Service", ObjectName: model.GatewayService(g.Ref.ObjectName)}
		for _, f := range infrastructureAnnotationErrors(g) {
			c.reported[facts.ThirdPartyProblem{Finding: f, Object: service, Field: metadataAnnotationsField}] = true
		}
	}
}
