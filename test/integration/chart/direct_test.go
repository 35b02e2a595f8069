package chart

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestClassesInheritDirectServerReturn(t *testing.T) {
	const classes = "service: {directServerReturn: true}, classes: {a: {}, b: {service: {directServerReturn: false}}}}"
	for _, values := range []string{"ingress: {" + classes, `
agent: {components: [proxy, loadbalancer, ingress], config: {take-over-class: [nginx, a, b]}}
ingress: {enabled: false, ` + classes} {
		all := installation{namespace: "kube-system", values: values}.objects(t)
		for suffix, want := range map[string]string{"": "true", "-a": "true", "-b": ""} {
			s := get[*corev1.Service](t, all, "Service kube-system/minato-ingress"+suffix)
			if got := s.Annotations["minato.io/direct-server-return"]; got != want {
				t.Errorf("%s: %s has %q, want %q", values, s.Name, got, want)
			}
		}
	}
}

func TestDirectServerReturnIsRefusedWhereItCannotWork(t *testing.T) {
	const on = "ingress: {service: {directServerReturn: true"
	for values, want := range map[string]string{
		on + ", type: NodePort}}":                      "needs service.type LoadBalancer, not NodePort",
		on + ", externalTrafficPolicy: Cluster}}":      "needs service.externalTrafficPolicy Local",
		on + "}}\nagent: {components: [loadbalancer]}": "needs proxy and loadbalancer in agent.components",
	} {
		if _, err := (installation{values: values}).files(t); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", values, err, want)
		}
	}
}
