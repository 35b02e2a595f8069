package manifest

import (
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
)

// ExplainUnmatchedSelector explains why a Service whose selector matches no pod template may still work: its pods may
// come from another repository, or from a file that was not read. It returns the zero Finding if the selector matches,
// or if something in the files shows a mistake.
func (s *Set) ExplainUnmatchedSelector(service model.ObjectRef) model.Finding {
	svc := s.lookupService(service.Namespace, service.Name)
	if service.Kind != "Service" || svc == nil || svc.Spec.Type == corev1.ServiceTypeExternalName || len(svc.Spec.Selector) == 0 {
		return model.Finding{}
	}

	// A match in another namespace shows a mistake too.
	isMeant := func(p *pod) bool { return p.isProbablyMeantBy(svc) }
	if len(s.matchingPods(svc.Spec.Selector)) > 0 || slices.ContainsFunc(s.declaredPods(svc.Namespace), isMeant) {
		return model.Finding{}
	}
	return uncheckedFinding("no workload in the files resembles the selector, so the pods may be deployed from elsewhere")
}

// isProbablyMeantBy reports whether a Service that does not select the pod was probably written for it.
func (p *pod) isProbablyMeantBy(svc *corev1.Service) bool {
	missing := p.missingLabels(svc.Spec.Selector)
	hasOnlyTypos := !slices.ContainsFunc(missing, func(l label) bool { return !p.hasMisspelledLabel(l) })
	if hasOnlyTypos || trimServiceAffix(svc.Name) == trimServiceAffix(p.owner.name) {
		return true
	}

	hasPorts := p.declaresAllPorts(svc.Spec.Ports)
	hasRelatedName := sharesWords(svc.Name, p.owner.name)
	sharesLabel := len(missing) < len(svc.Spec.Selector)
	if p.hasService {
		_, hasKey := p.Labels[missing[0].key]
		return hasPorts && (hasRelatedName || (sharesLabel && !hasKey))
	}

	hasRelatedLabel := slices.ContainsFunc(missing, func(l label) bool {
		return slices.ContainsFunc(sortedKeys(p.Labels), func(key string) bool { return p.Labels[key] == l.value }) ||
			sharesWords(l.value, p.Labels[l.key])
	})
	return hasRelatedName || hasRelatedLabel || (hasPorts && (sharesLabel || len(missing) == 1))
}

// sharesWords reports whether one name consists of dash-separated words of the other.
func sharesWords(a, b string) bool { return containsDashedWords(a, b) || containsDashedWords(b, a) }
