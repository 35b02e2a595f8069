package manifest

import (
	"encoding/json"

	networkingv1 "k8s.io/api/networking/v1"
	networkingv1beta1 "k8s.io/api/networking/v1beta1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"minato/internal/gather/manifest/document"
)

// This file reads objects in the beta versions that Kubernetes has removed. Such a version is an error, but that error
// should not hide the object from all other checks.

// setBetaSelector gives a workload the default selector of the beta versions.
func setBetaSelector(o *object) {
	if o.workload != nil && o.workload.selector == nil && o.kind != "CronJob" {
		o.workload.selector = &metav1.LabelSelector{MatchLabels: o.workload.template.Labels}
	}
}

// upgradeIngress converts the JSON of a beta Ingress to networking.k8s.io/v1. It drops unknown fields.
func upgradeIngress(text []byte) []byte {
	old := document.DecodeLenient[networkingv1beta1.Ingress](text)
	ing := networkingv1.Ingress{ObjectMeta: old.ObjectMeta}
	ing.Spec.IngressClassName = old.Spec.IngressClassName
	if old.Spec.Backend != nil {
		ing.Spec.DefaultBackend = new(upgradeBackend(*old.Spec.Backend))
	}
	for _, tls := range old.Spec.TLS {
		ing.Spec.TLS = append(ing.Spec.TLS, networkingv1.IngressTLS(tls))
	}
	for _, rule := range old.Spec.Rules {
		ing.Spec.Rules = append(ing.Spec.Rules, upgradeRule(rule))
	}

	upgraded, _ := json.Marshal(ing) // cannot fail: the values were decoded from JSON
	return upgraded
}

func upgradeRule(old networkingv1beta1.IngressRule) networkingv1.IngressRule {
	rule := networkingv1.IngressRule{Host: old.Host}
	if old.HTTP == nil {
		return rule
	}

	rule.HTTP = &networkingv1.HTTPIngressRuleValue{}
	for _, path := range old.HTTP.Paths {
		pathType := ptr.Deref(path.PathType, networkingv1beta1.PathTypeImplementationSpecific)
		rule.HTTP.Paths = append(rule.HTTP.Paths, networkingv1.HTTPIngressPath{
			Path:     path.Path,
			PathType: new(networkingv1.PathType(pathType)),
			Backend:  upgradeBackend(path.Backend),
		})
	}
	return rule
}

func upgradeBackend(old networkingv1beta1.IngressBackend) networkingv1.IngressBackend {
	if old.ServiceName == "" {
		return networkingv1.IngressBackend{Resource: old.Resource}
	}
	port := networkingv1.ServiceBackendPort{Name: old.ServicePort.StrVal, Number: old.ServicePort.IntVal}
	return networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{Name: old.ServiceName, Port: port}}
}
