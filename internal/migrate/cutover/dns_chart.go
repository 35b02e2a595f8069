package cutover

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"minato/internal/migrate/preflight"
	"minato/internal/model"
)

// widenSelectors changes the Services of the CoreDNS Helm chart to select minato's pods too. It saves the original
// selectors for restoreSelector.
func (d dnsMigration) widenSelectors(ctx context.Context) error {
	widen := func(svc *corev1.Service) {
		if d.cluster.NeedsWiderSelector(svc) {
			setAnnotation(svc, savedStateAnnotation, labels.Set(svc.Spec.Selector).String())
			svc.Spec.Selector = map[string]string{model.DNSLabel: model.DNSLabelValue}
		}
	}

	for _, svc := range d.cluster.DNSServices() {
		if err := d.rerouteService(ctx, svc.Name, widen); err != nil {
			return err
		}
	}
	return nil
}

// restoreChartObjects restores the selectors of the CoreDNS chart's Services, and lets Helm manage the changed fields
// again. Only CoreDNS has endpoints at this point, so none need to be drained.
func (d dnsMigration) restoreChartObjects(ctx context.Context) error {
	if len(d.cluster.CoreDNSCharts()) == 0 {
		return nil
	}

	services := d.Client.CoreV1().Services(preflight.SystemNamespace)
	for _, s := range d.cluster.DNSServices() {
		if err := mutateObject(ctx, d.env, services, s.Name, d.restoreSelector); err != nil {
			return err
		}
		if _, err := patchObject(ctx, d.env, services, s.Name, releaseManagedFields); err != nil {
			return err
		}
	}
	return d.releaseReplicaFields(ctx)
}

// releaseReplicaFields removes this package from the managedFields of the CoreDNS Deployments. A Helm upgrade can then
// start CoreDNS again, which is harmless. The package stays the field manager of the Service's selector until a revert,
// so that Helm 4 refuses an upgrade that would deselect minato's pods.
func (d dnsMigration) releaseReplicaFields(ctx context.Context) error {
	if len(d.cluster.CoreDNSCharts()) == 0 {
		return nil
	}

	for _, deployment := range d.coreDNS {
		if err := d.patchDeployment(ctx, deployment, releaseManagedFields); err != nil {
			return err
		}
	}
	return nil
}

// restoreSelector restores the Service selector that widenSelectors saved, provided that the saved selector still
// matches CoreDNS's pods.
func (d dnsMigration) restoreSelector(svc *corev1.Service) {
	saved, err := labels.ConvertSelectorToLabelsMap(svc.Annotations[savedStateAnnotation])
	if err == nil && d.cluster.SelectsAllCoreDNS(&corev1.Service{Spec: corev1.ServiceSpec{Selector: saved}}) {
		svc.Spec.Selector = saved
	}
	delete(svc.Annotations, savedStateAnnotation)
}

// chartAdvice returns what the user has to do about each CoreDNS Helm chart after the migration.
func (d dnsMigration) chartAdvice() (advice []string) {
	for _, chart := range d.cluster.CoreDNSCharts() {
		if d.Direction == Revert {
			advice = append(advice, chart.PostRevertAdvice())
		} else {
			advice = append(advice, chart.PostSwitchAdvice()+". `minato migrate cluster` shows how to remove that chart")
		}
	}
	return advice
}
