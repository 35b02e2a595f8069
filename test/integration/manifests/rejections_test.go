package manifests_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/cluster/apiserver"
	"minato/internal/gather/manifest"
	"minato/internal/gather/manifest/document"
)

// candidates are documents with a gap, and what to fill it with. The API alone says which ones are valid.
var candidates = map[string][]string{
	"apiVersion: v1\nkind: Service\nspec: {ports: [{port: 80}]}\nmetadata: {%s}": {
		"name: x", "name: X", "name: a.b", "name: 1x", "name: 12", "", "generateName: x-", "name: x, labels: {a: b c}",
		"name: x, labels: {a: 1}", "name: x, labels: {a: yes}", "name: x, labels: {a: null}", "name: x, label: {a: b}",
	},
	"apiVersion: v1\nkind: Service\nmetadata: {name: x}\nspec: {ports: [%s]}": {
		"", "{}", "{port: 65535}", "{port: 65536}", "{port: '80'}", "{port: 80.0}", "{port: 80.5}",
		"{port: 80, targetPort: '80'}", "{port: 80, targetPort: ''}", "{port: 80, targetPort: -1}",
		"{port: 80, targetport: 81}", "{port: 80, targetPort: a-name-of-16-long}", "{port: 80, targetPort: [1]}",
		"{port: 80, name: a-name-of-16-long}", "{port: 80, name: HTTP}", "{port: 80, protocol: tcp}",
		"{port: 80, protocol: SCTP}", "{port: 80}, {port: 81}", "{port: 80, name: a}, {port: 81, name: a}",
		"{port: 80, name: a}, {port: 80, name: b}", "{port: 80, name: a}, {port: 80, name: b, protocol: UDP}",
		"{port: 80, nodePort: 30001}", "{port: 80, nodePort: null}",
	},
	"apiVersion: v1\nkind: Service\nmetadata: {name: x}\nspec: {ports: [{port: 80}], %s}": {
		"type: Nodeport", "type: ''", "type: NodePort, clusterIP: None", "type: LoadBalancer, clusterIP: None",
		"clusterIP: none", "clusterIP: ''", "type: ExternalName", "type: ExternalName, externalName: example.org.",
		"type: ExternalName, externalName: 'http://example.org'", "externalName: example.org",
		"type: ExternalName, externalName: example.org, clusterIP: None", "externalTrafficPolicy: Local",
		"externalTrafficPolicy: Local, externalIPs: [203.0.113.1]", "type: NodePort, externalTrafficPolicy: local",
		"internalTrafficPolicy: Node", "externalIPs: [host]", "sessionAffinity: Cookie", "ipFamilies: [IPv5]",
		"selector: {matchLabels: {app: x}}", "selector: {app: a/b}", "selector: {app: ''}", "selector: [app]",
	},
	"apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: x}\nspec:\n  template: {metadata: {labels: {app: x}}, " +
		"spec: {containers: [{name: x, image: x}]}}\n  %s": {
		"", "selector: {}", "selector: {app: x}", "selector: {matchLabels: {app: x}}", "selector: {matchLabels: {app: z}}",
		"selector: {matchExpressions: [{key: app, operator: Exists}]}",
		"selector: {matchExpressions: [{key: app, operator: In}]}",
	},
	"apiVersion: v1\nkind: Pod\nmetadata: {name: x}\nspec: {containers: [{name: x, image: x, %s}]}": {
		"ports: [{containerPort: 80}, {containerPort: 80}]", "ports: [{name: a}]", "ports: [{containerport: 80}]",
		"ports: [{containerPort: 80, name: a}, {containerPort: 81, name: a}]", "env: [{name: A, value: 1}]",
		"ports: [{containerPort: 80, name: a}]}, {name: z, image: x, ports: [{containerPort: 81, name: a}]",
		"ports: [{containerPort: 80, name: a_b}]", "port: 80", "resources: {limits: {cpu: much}}",
	},
	"apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {name: x}\nspec: {rules: [{%s}]}": {
		"host: '*.example.org'", "host: 'example.org:80'", "host: '*'", "http: {paths: []}",
		"http: {paths: [{path: /, pathType: Prefix, backend: {serviceName: x, servicePort: 80}}]}",
		"http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: x}}}]}",
		"http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: x, port: {name: a, number: 1}}}}]}",
		"http: {paths: [{path: /, pathType: Prefix, backend: {resource: {kind: Bucket, name: x}}}]}",
	},
	"apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {name: x}\n" +
		"spec: {rules: [{http: {paths: [{backend: {service: {name: x, port: {number: 80}}}, %s}]}}]}": {
		"path: /", "path: /, pathType: Exact", "path: a, pathType: Prefix", "pathType: Prefix", "path: /, pathType: prefix",
		"pathType: ImplementationSpecific", "path: a, pathType: ImplementationSpecific",
	},
	"apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: x}\nspec: {%s}": {
		"", "policyTypes: [ingress]", "podSelector: {app: x}", "ingress: [{from: [{}]}]", "ingress: [{from: []}]",
		"egress: [{to: [{ipBlock: {cidr: 10.0.0.1}}]}]", "egress: [{to: [{ipBlock: {cidr: 10.0.0.0/8}}]}]",
		"egress: [{to: [{ipBlock: {cidr: 10.0.0.0/8}, podSelector: {}}]}]", "ingress: [{ports: [{port: '80'}]}]",
		"ingress: [{ports: [{port: 80, endPort: 79}]}]", "ingress: [{ports: [{port: 80, endPort: 80}]}]",
		"ingress: [{ports: [{port: http, endPort: 80}]}]", "ingress: [{ports: [{protocol: UDP}]}]",
	},
}

func sameRejections(t *testing.T, api *apiserver.Server) {
	rejected, accepted := 0, 0
	for frame, fillings := range candidates {
		for _, filling := range fillings {
			text := fmt.Sprintf(frame, filling)
			sets, err := manifest.ReadPerRoot(manifest.Input{Paths: []string{"-"}, Stdin: strings.NewReader(text),
				Namespace: namespace})
			if err != nil {
				t.Fatal(err)
			}
			set := sets[0]
			err = create(t.Context(), api, text, metav1.DryRunAll)
			if slices.ContainsFunc(set.Problems, func(p document.Diagnostic) bool { return !p.Warning }) != (err != nil) {
				t.Errorf("%s\nthe problems are %v, but the API says: %v", text, set.Problems, err)
			}
			if err != nil {
				rejected++
			} else {
				accepted++
			}
		}
	}
	t.Logf("the API rejects %d objects and accepts %d", rejected, accepted)
}
