package kube_test

import (
	"strings"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	"sigs.k8s.io/yaml"

	"minato/internal/source/kube"
)

func TestANetworkPolicyThatTheAPIWouldRefuseIsAnError(t *testing.T) {
	for spec, want := range map[string]string{
		"policyTypes: [ingress]": `"ingress"`,

		"podSelector: {matchExpressions: [{key: a, operator: Has}]}": `"Has"`,
		"ingress: [{from: [{}]}]":                                    "either an ipBlock or selectors",
		"egress: [{to: [{ipBlock: {cidr: 10.0.0.1}}]}]":              "10.0.0.1",
		"egress: [{ports: [{protocol: tcp}]}]":                       `"tcp"`,
		"egress: [{ports: [{port: 70000}]}]":                         "70000",
		"egress: [{ports: [{port: 90, endPort: 80}]}]":               "90-80",
		"egress: [{ports: [{port: web, endPort: 80}]}]":              "endPort",
	} {
		var o networkingv1.NetworkPolicy
		if err := yaml.Unmarshal([]byte("metadata: {name: p, namespace: shop}\nspec: {"+spec+"}"), &o); err != nil {
			t.Fatal(err)
		}
		_, err := kube.ConvertNetworkPolicy(&o)
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "shop/p") {
			t.Errorf("%s: got %v, want an error with %s", spec, err, want)
		}
	}
}
