package cutover

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"minato/internal/migrate/preflight"
	"minato/internal/model"
)

// widenSelectors lets the Services of CoreDNS's Helm chart select minato's pods too.
func (d dnsMigration) widenSelectors(ctx context.Context) error {
	for _, s := range d.cluster.DNSServices() {
		if err := d.rerouteService(ctx, s.Name, func(s *corev1.Service) {
			if d.cluster.NeedsWiderSelector(s) {
				setAnnotation(s, savedStateAnnotation, labels.Set(s.Spec.Selector).String())
				s.Spec.Selector = map[string]string{model.DNSLabel: model.DNSLabelValue}
			}
		}); err != nil {
			return err
		}
	}
	return nil
}

// restoreChartObjects restores the selectors, and lets Helm change the fields that a move has written. Only CoreDNS has endpoints
// by now, so none leaves.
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

// releaseReplicaFields lets Helm start CoreDNS again, which harms nobody. The selector stays ours until a revert, so that
// Helm 4 refuses to narrow it.
func (d dnsMigration) releaseReplicaFields(ctx context.Context) error {
	if len(d.cluster.CoreDNSCharts()) == 0 {
		return nil
	}
	for _, o := range d.coreDNS {
		if err := d.patchDeployment(ctx, o, releaseManagedFields); err != nil {
			return err
		}
	}
	return nil
}

// restoreSelector keeps the wide selector if CoreDNS has got other labels since the switch.
func (d dnsMigration) restoreSelector(svc *corev1.Service) {
	saved, err := labels.ConvertSelectorToLabelsMap(svc.Annotations[savedStateAnnotation])
	if err == nil && d.cluster.SelectsAllCoreDNS(&corev1.Service{Spec: corev1.ServiceSpec{Selector: saved}}) {
		svc.Spec.Selector = saved
	}
	delete(svc.Annotations, savedStateAnnotation)
}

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
