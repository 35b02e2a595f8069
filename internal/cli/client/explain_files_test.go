package client

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const webManifests = `# Source: shop/templates/web.yaml
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata:
      labels: {app: web}
    spec: {containers: [{name: web, ports: [{name: http, containerPort: 8080}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports:
  - port: 80
    targetPort: http
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  defaultBackend:
    service:
      name: web
      port: {number: 80}
`

func TestExplainAnswersFromManifests(t *testing.T) {
	t.Setenv("KUBECONFIG", filepath.Join(t.TempDir(), "none"))
	const (
		operator = "---\n{apiVersion: example.org/v1, kind: Database, metadata: {name: db}}\n" +
			"---\n{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {db: db}, ports: [{port: 1}]}}\n"
		rules = "  rules: [{host: shop.example.org, http: {paths: [{path: /, pathType: Prefix, " +
			"backend: {service: {name: web, port: {number: 80}}}}]}}]\n"
		noEgress = "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed}, " +
			"spec: {policyTypes: [Egress]}}\n"
		broken = "---\n{apiVersion: v1, kind: Service, metadata: {name: bad}}\n"
	)
	change := func(pairs ...string) string { return strings.NewReplacer(pairs...).Replace(webManifests) }
	for _, c := range []struct {
		name, args, stdin string
		code              int
		want              []string
	}{
		{"nothing is wrong", "--all", webManifests, 0, []string{"1 Service and 1 Ingress: 0 broken, 0 warnings"}},
		{"a wrong label", "--all", change("selector: {app: web}", "selector: {app: wbe}"), 3, []string{
			"1 broken", "stdin:17: Service default/web", "Deployment default/web, at stdin:10 (shop/templates/web.yaml)"}},
		{"no similar label", "--all", change("selector: {app: web}", "selector: {a: b}"), 3, []string{"none is similar\n"}},
		{"no selector", "--all", change("  selector: {app: web}\n", ""), 6, []string{"stdin:16: ", "it has no selector"}},
		{"no selector beside an operator", "--all", change("  selector: {app: web}\n", "") + operator, 0,
			[]string{"an operator may make its endpoints"}},
		{"a wrong name of a port", "--all", change("targetPort: http", "targetPort: web"), 3, []string{"stdin:20: "}},
		{"a wrong number", "--all", change("targetPort: http", "targetPort: 81"), 6, []string{"stdin:20: ", "to 8080"}},
		{"no targetPort", "--all", change("    targetPort: http\n", ""), 6, []string{"stdin:19: "}},
		{"a port that the settings name", "--all", change("targetPort: http", "targetPort: 81", "{name: web, ",
			"{name: web, args: [--port=81], "), 0, []string{"does not declare port 81, but its settings name it"}},
		{"no ports", "--all", change("targetPort: http", "targetPort: 81", "{name: http, containerPort: 8080}", ""), 0,
			[]string{"port 80/tcp of Service default/web: Deployment default/web declares no ports"}},
		{"an Ingress with a wrong port", "--all", change("number: 80", "number: 81"), 3, []string{"stdin:29: Ingress"}},
		{"an Ingress with a wrong name", "--all", change("      name: web", "      name: cart"), 3, []string{"stdin:28: "}},
		{"an operator's Service", "--all", change("      name: web", "      name: db-ui") + operator, 0, []string{
			"Service default/db-ui, which Ingress shop uses: an operator may make it for Database default/db",
			"the backends of Service default/db: an operator", "other kinds: Database.example.org"}},
		{"all namespaces", "--all -n other", change("{name: web}", "{name: web, namespace: shop}"), 3,
			[]string{"Ingress other/shop"}},
		{"no replicas", "--all", change("replicas: 2", "replicas: 0"), 0, []string{"`replicas: 0`"}},
		{"an error and a finding", "--all", change("number: 80", "number: 81") + broken, 1,
			[]string{"stdin:31: Service default/bad: the API rejects it", "stdin:29: Ingress"}},
		{"JSON", "--all -o json", change("targetPort: http", "targetPort: 81"), 6,
			[]string{`"position":"stdin:20"`, `"field":"spec.ports[0].targetPort"`}},
		{"empty input", "--all", "", 1, []string{"no Kubernetes object in stdin"}},
		{"a cluster too", "--all --context a", webManifests, 2, []string{"neither --kubeconfig nor --context"}},

		{"a connection", "web --from deploy/web -n shop", webManifests, 0, []string{
			"pod shop/web-pod", "delivered: to 10.244.0.2:8080", "Service shop/web is at stdin:13", "are made up"}},
		{"a URL", "http://shop.example.org/ --from lan", webManifests + rules, 0,
			[]string{"Service default/web is at stdin:13"}},
		{"a connection without replicas", "web", change("replicas: 2", "replicas: 0"), 0, []string{"`replicas: 0`"}},
		{"a connection to an operator's pods", "db", webManifests + operator, 3, []string{"an operator may make its pods"}},
		{"a connection beside an error", "web", webManifests + broken, 1, []string{"delivered", "stdin:31: "}},
		{"a policy", "web --from deploy/web", webManifests + noEgress, 5, []string{"NetworkPolicy default/closed"}},
		{"a probe", "web --probe", webManifests, 2, []string{"cannot be used with -f"}},
		{"no such workload", "web --from deploy/x", webManifests, 1, []string{"Deployment default/x in the files"}},
	} {
		root := NewRoot(&Options{})
		root.SetIn(strings.NewReader(c.stdin))
		out, err := executeRoot(root, strings.Fields("explain -v -f - "+c.args)...)
		exit := &ExitError{}
		if err != nil && !errors.As(err, &exit) {
			exit.Code = ExitFailed
		}
		out += fmt.Sprint(err)
		for _, want := range c.want {
			if exit.Code != c.code || !strings.Contains(out, want) {
				t.Errorf("%s: want exit code %d and %q, got %d and\n%s", c.name, c.code, want, exit.Code, out)
			}
		}
	}
}

func TestExplainJoinsSeveralFiles(t *testing.T) {
	t.Chdir(t.TempDir())
	deployment, rest, _ := strings.Cut(webManifests, "---\n")
	for name, text := range map[string]string{"a,b.yaml": deployment, "c": strings.Replace(rest, "http", "web", 1)} {
		if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	out, _ := execute("explain", "--all", "-f", "a,b.yaml", "--filename", "c")
	if !strings.Contains(out, "c:8: Service default/web") || !strings.Contains(out, "at a,b.yaml:10") {
		t.Errorf("the finding must name both files:\n%s", out)
	}
}

func TestMistakesInOwnAnnotationsAreReportedForEveryKind(t *testing.T) {
	t.Chdir(t.TempDir())
	const misplaced = "annotations: {minato.io/drain-timeout: 3s}"
	text := strings.NewReplacer(
		"kind: Deployment\nmetadata: {name: web}", "kind: Deployment\nmetadata: {name: web, "+misplaced+"}",
		"      labels: {app: web}", "      labels: {app: web}\n      "+misplaced,
		"metadata: {name: shop}", "metadata: {name: shop, "+misplaced+"}",
		"gatewayClassName: minato,", "gatewayClassName: minato, infrastructure: {annotations: {minato/drain-timeout: 3s}},",
	).Replace(webManifests + fmt.Sprintf(gatewayManifests, "matches: [{path: {value: /}}]"))
	if err := write(objectsFile, text); err != nil {
		t.Fatal(err)
	}

	out := strings.Join(strings.Fields(string(transcript([]string{"explain", "--all", "-f", "."}))), " ")
	for _, want := range []string{"on this Deployment", "on this pod template", "on this HTTPRoute", "on this Ingress",
		"Gateway default/edge: annotation minato/drain-timeout is ignored"} {
		if strings.Count(out, want) != 1 {
			t.Errorf("want %q once in\n%s", want, out)
		}
	}
}

func TestAFailingJSONPatchHasItsLine(t *testing.T) {
	const works = "- {target: {kind: Service}, patch: '- {op: replace, path: /spec/selector/app, value: web}'}\n"
	for _, operation := range []string{"{op: add, value: 3}", "{op: replace, path: /spec/a/b, value: 3}",
		"{op: remove, path: /spec/a}", "{op: test, path: /kind, value: Pod}", "{op: put, path: /spec/a, value: 3}"} {
		t.Chdir(t.TempDir())
		fails := "- {target: {kind: Service}, patch: '- " + operation + "'}\n"
		for name, text := range inKustomization("patches:\n" + works + fails) {
			if err := write(name, text); err != nil {
				t.Fatal(err)
			}
		}

		out := string(transcript([]string{"explain", "--all", "-f", "."}))
		if !strings.Contains(out, "kustomization.yaml:4: kustomize cannot render it") {
			t.Errorf("%s gives\n%s", operation, out)
		}
	}
}

func TestAnAllowlistOnlyOnACanaryIsReported(t *testing.T) {
	const allowlist = "nginx.ingress.kubernetes.io/whitelist-source-range: 10.9.0.0/16"
	for ofMain, want := range map[string]bool{"": true, allowlist: false} {
		t.Chdir(t.TempDir())
		main := strings.Replace(fmt.Sprintf(ingressManifest, "main", ofMain), "name: web", "name: stable", 1)
		canary := fmt.Sprintf(ingressManifest, "next", "nginx.ingress.kubernetes.io/canary: 'true', "+allowlist)
		if err := write(objectsFile, webManifests+main+canary); err != nil {
			t.Fatal(err)
		}

		out := string(transcript([]string{"explain", "--all", "-f", "."}))
		if strings.Contains(out, "a canary inherits the settings") != want {
			t.Errorf("with %q on the main Ingress:\n%s", ofMain, out)
		}
	}
}
