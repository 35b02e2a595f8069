package chart

import (
	"os"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// The tests of `migrate ingress` keep values.yaml current, and those of minato-agent read agent.yaml.
func TestTheValuesThatMigrateIngressPrintsMakeAClassEach(t *testing.T) {
	read := func(name string) string {
		text, err := os.ReadFile("../../../internal/migrate/ingress/testdata/" + name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	all := installation{values: read("values.yaml")}.objects(t)
	config := get[*corev1.ConfigMap](t, all, "ConfigMap minato-system/minato-ingress-external").Data["agent.yaml"]
	if strings.TrimSpace(config) != strings.TrimSpace(read("agent.yaml")) {
		t.Errorf("agent.yaml should be\n%s", config)
	}
	external := get[*corev1.Service](t, all, "Service minato-system/minato-ingress-external")
	var ports []int32
	for _, p := range external.Spec.Ports {
		ports = append(ports, p.Port)
	}
	if !slices.Equal(ports, []int32{80, 443, 22, 53}) || external.Annotations["metallb.io/address-pool"] != "public" ||
		!slices.Equal(external.Spec.LoadBalancerSourceRanges, []string{"198.51.100.0/24"}) {
		t.Errorf("the Service of class external: %v", external)
	}
	internal := get[*corev1.Service](t, all, "Service minato-system/minato-ingress-internal")
	if internal.Spec.Type != corev1.ServiceTypeClusterIP || all["IngressClass internal"] != nil {
		t.Errorf("class internal has an IngressClass already, and only host ports: %v", internal)
	}
}
