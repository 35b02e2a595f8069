package gateway

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"minato/internal/model"
)

// RestrictedTarget is an object that a third-party policy protects, in the policy's namespace.
type RestrictedTarget struct {
	Kind, Name string
	Section    string               // a listener or a rule; empty for the whole object
	Selector   metav1.LabelSelector // selects the objects if Name is empty
	OnlyLimits bool                 // the policy limits rates or sizes, but does not restrict access
}

// RestrictedTargets returns the targets of a third-party policy, or nil if u protects nothing.
func RestrictedTargets(u *unstructured.Unstructured, ref model.ObjectRef) (targets []RestrictedTarget) {
	policy := readThirdPartyPolicy(u, ref)
	if policy == nil {
		return nil
	}

	for _, t := range policy.targets {
		targets = append(targets, RestrictedTarget{
			Kind:       t.Kind,
			Name:       t.Name,
			Section:    t.SectionName,
			Selector:   t.LabelSelector,
			OnlyLimits: policy.onlyLimits,
		})
	}
	return targets
}
