package remote

import (
	"cmp"
	"context"

	"minato/internal/inspect/explain/check"
	"minato/internal/model"
	"minato/internal/source/kube"
)

// IgnoreAnnotated moves a finding to r.Ignored if the object's ignore annotation (model.IgnoreAnnotation) in the
// cluster lists the finding's code. namespace is the namespace that was checked.
func (c *Cluster) IgnoreAnnotated(ctx context.Context, r *check.Report, namespace string) {
	annotation := kube.NewAnnotationLookup(ctx, c.inventory.Pods.Client, namespace, model.IgnoreAnnotation)
	r.IgnoreAnnotated(func(o model.ObjectRef) string {
		return cmp.Or(annotation(o), c.thirdPartyObjects.Annotation(o, model.IgnoreAnnotation))
	})
}
