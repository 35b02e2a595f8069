package remote

import (
	"fmt"
	"strings"
	"testing"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/printer"
	"minato/internal/text/layout"
)

func document(apiVersion, kind, metadata, spec string) string {
	return fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: %s}, spec: {%s}}\n---\n", apiVersion, kind, metadata,
		spec)
}

func stdin(text string) manifest.Input {
	return manifest.Input{Paths: []string{"-"}, Stdin: strings.NewReader(text), Namespace: "default"}
}

// askFiles returns the text of an answer or of its error. An empty question stands for --all.
func askFiles(t *testing.T, manifests string, q explain.Query) string {
	t.Helper()
	all, err := CheckFiles(t.Context(), stdin(manifests))
	if err != nil || len(all.Errors) > 0 {
		t.Fatal(err, all.Errors)
	}
	var text strings.Builder
	if q.To == "" {
		_ = printer.WriteReport(&text, all, layout.Layout{Verbose: true}) // a Builder takes everything
	} else if r, _, err := ExplainFiles(t.Context(), stdin(manifests), q); err != nil {
		return err.Error()
	} else {
		_ = printer.WriteResult(&text, r, layout.Layout{Verbose: true})
	}
	return text.String()
}

func TestTheSearchGoesOnAfterANameThatFallsThrough(t *testing.T) {
	const corefile = `{apiVersion: v1, kind: ConfigMap, metadata: {name: coredns, namespace: kube-system}, data: {Corefile:
  ".:53 {\n kubernetes cluster.local {\n fallthrough\n }\n forward . 192.0.2.53\n }"}}
---
`
	got := askFiles(t, corefile+document("v1", "Pod", "client", "containers: [{}]"),
		explain.Query{To: "wiki.example.org:443", From: "pod/client"})
	if !strings.Contains(got, "delivered: wiki.example.org is outside the cluster") ||
		!strings.Contains(got, "svc.cluster.local: no address from the upstream servers") {
		t.Error(got)
	}
}

func TestAnswersForManifests(t *testing.T) {
	const net = "networking.k8s.io/v1"
	pod := document("v1", "Pod", "web, labels: {app: web}",
		"containers: [{ports: [{containerPort: 81, protocol: TCP}, {containerPort: 82}]}]")
	web := func(spec string) string { return document("v1", "Service", "web", "selector: {app: web}, "+spec) }
	nas := document("v1", "Service", "nas", "type: ExternalName, externalName: 192.0.2.9")
	route := func(service string) string {
		return document("traefik.io/v1alpha1", "IngressRoute", "r", "routes: [{services: [{name: "+service+"}]}]")
	}
	job := "template: {metadata: {labels: {app: backup}}, spec: {containers: [{}]}}"
	cron := pod + web("ports: [{port: 81}]") + document("batch/v1", "CronJob", "backup", "jobTemplate: {spec: {"+job+"}}")
	denyAll := document(net, "NetworkPolicy", "p", "")
	for _, c := range []struct {
		name, manifests string
		q               explain.Query
		want, not       string
	}{
		{"an ExternalName with an address", nas + pod + web("ports: [{port: 81}]") + route("web, port: 81"),
			explain.Query{}, "1 broken", "may connect"},
		{"the same behind an IngressRoute", nas + route("nas"), explain.Query{},
			"the controller of IngressRoute default/r may connect", "1 broken"},
		{"the same behind an Ingress",
			nas + document(net, "Ingress", "i", "defaultBackend: {service: {name: nas, port: {number: 80}}}"),
			explain.Query{}, "the controller of Ingress default/i may connect", "1 broken"},
		{"a pool of BGP, whose nodes are not in the files", pod + web("type: LoadBalancer, ports: [{port: 81}]") +
			document("metallb.io/v1beta1", "IPAddressPool", "p", "addresses: [0.0.0.0/0]") +
			document("metallb.io/v1beta1", "BGPAdvertisement", "a", ""),
			explain.Query{To: "svc/web", From: "lan"}, "the node that receives packets", "dropped"},
		{"another protocol at one of several ports", pod + web("ports: [{port: 81, protocol: UDP}]"), explain.Query{},
			"use the same protocol", "set targetPort"},
		{"a wrong port of a headless Service", pod + web("clusterIP: None, ports: [{port: 80}]"), explain.Query{},
			"clients must use the port of the pods", "1 broken"},
		{"the pods of an operator", web("ports: [{port: 80}]") + document("example.org/v1", "Site", "web", ""),
			explain.Query{To: "web:80"}, "unknown: the backends of Service default/web may exist outside the files",
			"matches no pod"},
		{"a client in another namespace", pod + document("batch/v1", "Job", "j, namespace: shop", job),
			explain.Query{To: "web:80", From: "job/j"}, "Job j is in namespace shop, not in default; add -n shop", "no pod"},
		{"a policy for the pods of all Jobs", cron + document(net, "NetworkPolicy", "p",
			"ingress: [{from: [{podSelector: {matchExpressions: [{key: job-name, operator: Exists}]}}]}]"),
			explain.Query{To: "web:81", From: "cronjob/backup"}, "allowed by default/p", "dropped"},
		{"the suggested policy holds for the next run", cron + denyAll,
			explain.Query{To: "web:81", From: "cronjob/backup"}, "podSelector: {matchLabels: {app: backup}}", "job-name"},
		{"the suggested policy names a single Job", cron + denyAll + document("batch/v1", "Job", "j-2", job),
			explain.Query{To: "web:81", From: "job/j-2"}, "job-name: j-2", "delivered"},
	} {
		if got := askFiles(t, c.manifests, c.q); !strings.Contains(got, c.want) || strings.Contains(got, c.not) {
			t.Errorf("%s: want %q without %q, got\n%s", c.name, c.want, c.not, got)
		}
	}
}
