package controllers

import (
	"context"

	"k8s.io/apiserver/pkg/admission/plugin/policy/validating"
	"k8s.io/apiserver/pkg/cel/openapi/resolver"
	"k8s.io/kubernetes/pkg/controller/validatingadmissionpolicystatus"
)

// addAdmissionPolicyController adds the controller that type-checks the expressions of ValidatingAdmissionPolicies.
func (b *builder) addAdmissionPolicyController() {
	checker := &validating.TypeChecker{
		RestMapper:     b.mapper,
		SchemaResolver: &resolver.ClientDiscoveryResolver{Discovery: b.client.Discovery()},
	}
	status, err := validatingadmissionpolicystatus.NewController(
		b.informers.Admissionregistration().V1().ValidatingAdmissionPolicies(),
		b.client.AdmissionregistrationV1().ValidatingAdmissionPolicies(), checker)
	b.add("validatingadmissionpolicy-status", err, func(ctx context.Context) { status.Run(ctx, 1) })
}
