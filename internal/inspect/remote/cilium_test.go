package remote

import (
	"fmt"
	"os"
	"testing"

	"sigs.k8s.io/yaml"

	"minato/internal/inspect/explain"
)

// deployment has one container with port 8080, and runs as the ServiceAccount of its own name.
func deployment(namespace, name, labels, container string) string {
	return document("apps/v1", "Deployment", name+", namespace: "+namespace, fmt.Sprintf(
		"selector: {matchLabels: {app: %s}}, template: {metadata: {labels: {app: %[1]s, %s}}, spec: {"+
			"serviceAccountName: %[1]s, containers: [{name: main, ports: [{name: http, containerPort: 8080}], %[3]s}]}}",
		name, labels, container))
}

// ciliumCluster has the workloads of Cilium's connectivity tests.
var ciliumCluster = document("v1", "Namespace", "shop, labels: {team: a}", "") +
	document("v1", "Namespace", "other, labels: {team: b}", "") +
	deployment("shop", "client", "kind: client", "") + deployment("shop", "client2", "kind: client, other: client", "") +
	deployment("shop", "echo", "kind: echo", "") + deployment("other", "visitor", "kind: client", "") +
	document("v1", "Service", "echo, namespace: shop, labels: {kind: echo}",
		"selector: {app: echo}, ports: [{port: 8080}]") +
	document("v1", "Service", "echo-80, namespace: shop", "selector: {app: echo}, ports: [{port: 80, targetPort: 8080}]") +
	document("v1", "Service", "echo-lb, namespace: shop", "selector: {app: echo}, type: LoadBalancer, "+
		"loadBalancerIP: 192.0.2.80, externalTrafficPolicy: Local, ports: [{port: 80, targetPort: 8080}]")

func TestCiliumsPoliciesDecideAsCiliumsTestsExpect(t *testing.T) {
	var cases []struct {
		Name, Source, Policies, From, To string
		Cilium                           string // allowed or denied
		Decidable                        bool   // by the rules that explain evaluates
	}
	text, err := os.ReadFile("testdata/cilium.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if err := yaml.UnmarshalStrict(text, &cases); err != nil || len(cases) < 30 {
		t.Fatal(len(cases), err)
	}
	for _, c := range cases {
		r, unread, err := ExplainFiles(t.Context(), stdin(ciliumCluster+c.Policies),
			explain.Query{To: c.To, From: c.From, Namespace: "shop"})
		switch {
		case err != nil || len(unread) > 0:
			t.Errorf("%s: %v %v", c.Name, err, unread)
		case r.Certain && r.Fails() != (c.Cilium == "denied"):
			t.Errorf("%s: Cilium has %s it, but explain is certain of %s: %s", c.Name, c.Cilium, r.Verdict, r.Reason)
		case !r.Certain && c.Decidable:
			t.Errorf("%s: Cilium has %s it, and explain does not know (%s): %s", c.Name, c.Cilium, r.Verdict, r.Doubt)
		}
	}
}
