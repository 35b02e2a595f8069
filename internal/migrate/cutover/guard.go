package cutover

import (
	"context"
	"errors"
	"strings"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// guardPolicy is the chart's ValidatingAdmissionPolicy that refuses `helm uninstall` while it has a binding.
const guardPolicy = "minato-uninstall"

// binding names the binding that says that minato serves a part.
func (p part) binding() string { return "minato-serves-" + strings.ReplaceAll(p.String(), " ", "-") }

// guard binds the policy. Kubernetes 1.29 has no such objects, and a switch works without the right to them.
func (j journal) guard(ctx context.Context, p part) error {
	err := ensure(ctx, j.env, j.Client.AdmissionregistrationV1().ValidatingAdmissionPolicyBindings(),
		&admissionv1.ValidatingAdmissionPolicyBinding{ObjectMeta: metav1.ObjectMeta{Name: p.binding()}},
		func(o *admissionv1.ValidatingAdmissionPolicyBinding) {
			o.Spec.PolicyName = guardPolicy
			o.Spec.ValidationActions = []admissionv1.ValidationAction{admissionv1.Deny}
		})
	if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
		j.say("warning: nothing will keep `helm uninstall` from stopping %s: %v", p, err)
		return nil
	}
	return err
}

// unguard deletes the binding, and the one that the chart makes for the switches of older releases.
func (j journal) unguard(ctx context.Context, p part) error {
	api := j.Client.AdmissionregistrationV1().ValidatingAdmissionPolicyBindings()
	err := j.retry(ctx, "delete "+p.binding(), func() error {
		return errors.Join(absentIsFine(api.Delete(ctx, p.binding(), metav1.DeleteOptions{})),
			absentIsFine(api.Delete(ctx, p.binding()+".chart", metav1.DeleteOptions{})))
	})
	if apierrors.IsForbidden(err) {
		j.say("warning: `helm uninstall` may need --no-hooks: %v", err)
		return nil
	}
	return err
}
