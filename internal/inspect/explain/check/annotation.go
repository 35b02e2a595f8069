package check

import (
	"minato/internal/gather/facts"
	"minato/internal/model"
)

// Paths of the fields that can hold minato's annotations.
const (
	metadataAnnotationsField       = "metadata.annotations"
	infrastructureAnnotationsField = "spec.infrastructure.annotations"
)

// reportAnnotationErrors reports the findings that are about an invalid minato annotation, and skips all others.
func (c *checker) reportAnnotationErrors(object model.ObjectRef, field string, findings model.Findings) {
	for _, f := range findings {
		if f.Cause.Kind == model.KindAnnotation {
			c.addProblemOnce(facts.ThirdPartyProblem{Finding: f, Object: object, Field: field}, Doubtful)
		}
	}
}

// checkIgnoredSettings reports the invalid minato annotations of a Gateway API object, and the limits that it lacks.
func (c *checker) checkIgnoredSettings(o model.ObjectMeta) {
	for _, f := range o.IgnoredLimits() {
		c.addProblemOnce(facts.ThirdPartyProblem{Finding: f, Object: o.Ref, IsAdvisory: true}, Doubtful)
	}
	if o.Ignored != nil {
		c.reportAnnotationErrors(o.Ref, metadataAnnotationsField, o.Ignored.Metadata)
	}
}

// infrastructureAnnotationErrors returns the errors in a Gateway's spec.infrastructure.annotations, which minato copies
// to the Gateway's Service. It returns nil if another controller serves the Gateway, because the errors are then
// reported on the Service that the other controller creates.
func infrastructureAnnotationErrors(g *model.Gateway) model.Findings {
	if g.Ignored == nil || (g.Controller != "" && g.Controller != model.GatewayController) {
		return nil
	}
	return g.Ignored.Infrastructure
}

// suppressInheritedAnnotationErrors marks annotation errors that a Service inherits from its Gateway as already
// reported, because they must be fixed in the Gateway.
func (c *checker) suppressInheritedAnnotationErrors() {
	for g := range c.Snapshot.GatewayAPI.Gateways.Values() {
		service := model.ObjectRef{Kind: "Service", ObjectName: model.GatewayService(g.Ref.ObjectName)}
		for _, f := range infrastructureAnnotationErrors(g) {
			c.reportedProblems[facts.ThirdPartyProblem{Finding: f, Object: service, Field: metadataAnnotationsField}] = true
		}
	}
}
