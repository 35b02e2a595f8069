package cutover

import (
	"context"
	"errors"
	"strings"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// uninstallGuardPolicy names a ValidatingAdmissionPolicy in minato's chart. While a binding for this policy exists,
// `helm uninstall` is rejected.
const uninstallGuardPolicy = "minato-uninstall"

// guardBindingName returns the name of the policy binding that blocks `helm uninstall` while minato serves the unit.
func (u migrationUnit) guardBindingName() string {
	return "minato-serves-" + strings.ReplaceAll(u.String(), " ", "-")
}

// addUninstallGuard blocks `helm uninstall`, and the deletion of the objects that minato needs, while minato serves a
// unit. A switch works without the block, so it is only a warning if the user lacks the permission or the cluster lacks
// the API, as Kubernetes 1.29 does.
func (j journal) addUninstallGuard(ctx context.Context, unit migrationUnit) error {
	if err := (inUseMarker{env: j.env, inUse: true}).markObjects(ctx, unit); err != nil {
		return err
	}

	api := j.Client.AdmissionregistrationV1().ValidatingAdmissionPolicyBindings()
	binding := &admissionv1.ValidatingAdmissionPolicyBinding{ObjectMeta: metav1.ObjectMeta{Name: unit.guardBindingName()}}
	err := createOrPatch(ctx, j.env, api, binding, func(b *admissionv1.ValidatingAdmissionPolicyBinding) {
		b.Spec.PolicyName = uninstallGuardPolicy
		b.Spec.ValidationActions = []admissionv1.ValidationAction{admissionv1.Deny}
	})
	if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
		j.logf("warning: nothing will keep `helm uninstall` from stopping %s: %v", unit, err)
		return nil
	}
	return err
}

// removeUninstallGuard undoes addUninstallGuard. It also deletes the policy binding NAME.chart, which the Helm chart
// creates if an older release of minato did the switch.
func (j journal) removeUninstallGuard(ctx context.Context, unit migrationUnit) error {
	if err := (inUseMarker{env: j.env}).markObjects(ctx, unit); err != nil {
		return err
	}

	api := j.Client.AdmissionregistrationV1().ValidatingAdmissionPolicyBindings()
	name := unit.guardBindingName()
	err := j.retry(ctx, "delete "+name, func() error {
		bindingErr := api.Delete(ctx, name, metav1.DeleteOptions{})
		chartErr := api.Delete(ctx, name+".chart", metav1.DeleteOptions{})
		return errors.Join(ignoreNotFound(bindingErr), ignoreNotFound(chartErr))
	})
	if apierrors.IsForbidden(err) {
		j.logf("warning: `helm uninstall` may need --no-hooks: %v", err)
		return nil
	}
	return err
}
