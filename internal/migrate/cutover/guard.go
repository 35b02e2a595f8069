package cutover

import (
	"context"
	"errors"
	"strings"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// uninstallGuardPolicy is the chart's ValidatingAdmissionPolicy that refuses `helm uninstall` while it has a binding.
const uninstallGuardPolicy = "minato-uninstall"

// bindingName names the binding that says that minato serves a part.
func (u migrationUnit) bindingName() string {
	return "minato-serves-" + strings.ReplaceAll(u.String(), " ", "-")
}

// addUninstallGuard binds the policy. Kubernetes 1.29 has no such objects, and a switch works without the right to them.
func (j journal) addUninstallGuard(ctx context.Context, unit migrationUnit) error {
	err := createOrPatch(ctx, j.env, j.Client.AdmissionregistrationV1().ValidatingAdmissionPolicyBindings(),
		&admissionv1.ValidatingAdmissionPolicyBinding{ObjectMeta: metav1.ObjectMeta{Name: unit.bindingName()}},
		func(o *admissionv1.ValidatingAdmissionPolicyBinding) {
			o.Spec.PolicyName = uninstallGuardPolicy
			o.Spec.ValidationActions = []admissionv1.ValidationAction{admissionv1.Deny}
		})
	if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
		j.logf("warning: nothing will keep `helm uninstall` from stopping %s: %v", unit, err)
		return nil
	}
	return err
}

// removeUninstallGuard deletes the binding, and the one that the chart makes for the switches of older releases.
func (j journal) removeUninstallGuard(ctx context.Context, unit migrationUnit) error {
	api := j.Client.AdmissionregistrationV1().ValidatingAdmissionPolicyBindings()
	err := j.retry(ctx, "delete "+unit.bindingName(), func() error {
		return errors.Join(ignoreNotFound(api.Delete(ctx, unit.bindingName(), metav1.DeleteOptions{})),
			ignoreNotFound(api.Delete(ctx, unit.bindingName()+".chart", metav1.DeleteOptions{})))
	})
	if apierrors.IsForbidden(err) {
		j.logf("warning: `helm uninstall` may need --no-hooks: %v", err)
		return nil
	}
	return err
}
