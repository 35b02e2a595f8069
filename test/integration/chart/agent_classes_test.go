package chart

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestAgentsGetAServiceForEachFurtherClass(t *testing.T) {
	const values = `
agent: {components: [proxy, loadbalancer, ingress], config: {take-over-class: [nginx, ab, ba, inner]}}
ingress: {enabled: false, classes: {inner: {service: {annotations: {metallb.io/address-pool: office}}}}}
`
	all := installation{namespace: "kube-system", values: values}.objects(t)
	if all["Service kube-system/minato-ingress-nginx"] != nil {
		t.Error("the first class has a Service of its own")
	}
	seen := map[int]bool{}
	for class, pool := range map[string]string{"ab": "", "ba": "", "inner": "office"} {
		s := get[*corev1.Service](t, all, "Service kube-system/minato-ingress-"+class)
		if got := s.Annotations["metallb.io/address-pool"]; got != pool || len(s.Spec.Ports) != 2 {
			t.Errorf("class %s has the pool %q and the ports %v", class, got, s.Spec.Ports)
		}
		for _, p := range s.Spec.Ports {
			target := p.TargetPort.IntValue()
			if target < 23800 || target > 23999 || seen[target] {
				t.Errorf("port %d of class %s has the target %d", p.Port, class, target)
			}
			seen[target] = true
		}
	}
	if _, err := (installation{values: values}).files(t); err == nil || !strings.Contains(err.Error(), "kube-system") {
		t.Errorf("in another namespace, where the agents would not find the Services: %v", err)
	}
}
