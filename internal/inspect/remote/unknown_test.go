package remote

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/printer"
	"minato/internal/text/layout"
)

func service(namespace, name string) string {
	return document("v1", "Service", name+", namespace: "+namespace,
		"selector: {app: "+name+"}, ports: [{port: 80, targetPort: 8080}]")
}

func networkPolicy(namespace, name, spec string) string {
	return document("networking.k8s.io/v1", "NetworkPolicy", name+", namespace: "+namespace, spec)
}

// verdictLabel includes the padding, which depends on the longest label of the text.
var verdictLabel = regexp.MustCompile(`(?m)^verdict +`)

// says reports whether a text has all parts, and none of those that start with an exclamation mark.
func says(text string, parts ...string) bool {
	text = verdictLabel.ReplaceAllString(text, "verdict ")
	for _, part := range parts {
		if part, not := strings.CutPrefix(part, "!"); strings.Contains(text, part) == not {
			return false
		}
	}
	return true
}

func TestAnAnswerIsCertainUnlessAnUnreadObjectCanChangeIt(t *testing.T) {
	shop := deployment("shop", "cart", "", "") + deployment("shop", "api", "", "") + service("shop", "api")
	cnpg := func(namespace string) string {
		return document("postgresql.cnpg.io/v1", "Cluster", "db, namespace: "+namespace, "")
	}
	release := document("helm.toolkit.fluxcd.io/v2", "HelmRelease", "cache, namespace: shop",
		"chart: {spec: {chart: redis, sourceRef: {kind: HelmRepository, name: charts}}}")
	admin := func(namespace string) string {
		return document("policy.networking.k8s.io/v1alpha1", "AdminNetworkPolicy", "closed", "priority: 1, subject: "+
			"{namespaces: {matchLabels: {kubernetes.io/metadata.name: "+namespace+"}}}, "+
			"ingress: [{action: Deny, from: [{namespaces: {}}]}]")
	}
	public := networkPolicy("shop", "public", "podSelector: {matchLabels: {app: cart}}, policyTypes: [Egress], egress: ["+
		"{ports: [{port: 53, protocol: UDP}]}, "+
		"{to: [{ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16]}}]}]")
	filled := document("v1", "Service", "gpu, namespace: shop", "ports: [{port: 80}]") +
		"{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, endpoints: [], ports: [{port: 80}], " +
		"metadata: {name: gpu, namespace: shop, labels: {kubernetes.io/service-name: gpu}}}\n---\n"
	ingress := document("networking.k8s.io/v1", "Ingress", "i, namespace: shop", "rules: [{host: shop.example, http: "+
		"{paths: [{path: /, pathType: Prefix, backend: {service: {name: api, port: {number: 80}}}}]}}]")
	denyAll := networkPolicy("shop", "deny-all", "podSelector: {}")
	rewrite := `{apiVersion: v1, kind: ConfigMap, metadata: {name: coredns, namespace: kube-system}, data: {Corefile:
  ".:53 {\n rewrite name db.example.org db-rw.shop.svc.cluster.local\n kubernetes cluster.local\n forward . 192.0.2.53\n }"}}
---
`
	for _, c := range []struct {
		name, more, to, from string
		exit                 int // without --strict
		certain              bool
		says                 []string
	}{
		{"an operator may create the Service", cnpg("shop"), "db-rw:5432", "", 5, false,
			[]string{"verdict unknown: ", "Cluster shop/db", "--context", "!create the Service"}},
		{"also behind a rewrite", cnpg("shop") + rewrite, "db.example.org:5432", "", 5, false, []string{"Cluster shop/db"}},
		{"but not in another namespace", cnpg("data"), "db-rw:5432", "", 5, true, []string{"create the Service"}},
		{"and it changes no other Service", cnpg("shop") + release, "api:80", "", 0, true, nil},
		{"a chart may create the Service", release, "cache-master:6379", "", 5, false,
			[]string{"verdict unknown: ", "HelmRelease shop/cache", "--helm"}},
		{"a misspelled name is a mistake beside it", release, "apis:80", "", 5, true, []string{"did you mean api."}},
		{"an AdminNetworkPolicy may deny", admin("shop"), "api:80", "", 0, false,
			[]string{"verdict unknown: AdminNetworkPolicy closed", "--probe"}},
		{"but not for other namespaces", admin("data"), "api:80", "", 0, true, nil},
		{"pods have private addresses", public, "api:80", "", 4, true, []string{"assuming that pods have private"}},
		{"and names outside have public ones", public, "example.org:443", "", 0, true, nil},
		{"a controller may fill an empty slice", filled, "gpu:80", "", 3, false, []string{"a controller may fill it"}},
		{"but not one that lists endpoints", strings.Replace(filled, "endpoints: []",
			"endpoints: [{addresses: [192.0.2.9], conditions: {ready: false}}]", 1), "gpu:80", "", 3, true,
			[]string{"!a controller may fill it"}},
		{"the LAN cannot resolve a Service's name", ingress, "http://api", "lan", 5, true,
			[]string{"exists only in the cluster", "!404"}},
		{"a policy selects no pod", denyAll + networkPolicy("shop", "allow", "podSelector: {matchLabels: {app: apl}}, "+
			"ingress: [{}]"), "api:80", "", 4, true, []string{"shop/allow", "app=apl", "no pod"}},
		{"a policy for another program does not select the DNS pods", networkPolicy("kube-system", "p",
			"podSelector: {matchLabels: {app.kubernetes.io/name: metrics}}"), "api:80", "", 0, true, nil},
		{"Cilium allows past a deny-all", denyAll + document("cilium.io/v2", "CiliumNetworkPolicy", "c, namespace: shop",
			"endpointSelector: {}, ingress: [{fromEndpoints: [{}]}]"), "api:80", "", 0, true, []string{"shop/c"}},
	} {
		q := explain.Query{To: c.to, From: "deploy/cart", Namespace: "shop"}
		if c.from != "" {
			q.From = c.from
		}
		r, unread, err := ExplainFiles(t.Context(), stdin(shop+c.more), q)
		if err != nil || len(unread) > 0 {
			t.Fatal(c.name, err, unread)
		}
		var text strings.Builder
		_ = printer.WriteResult(&text, r, layout.Layout{Verbose: true}) // a Builder takes everything
		strict := map[bool]int{true: c.exit, false: 6}[c.certain]
		if r.Certain != c.certain || r.Certain != (r.Doubt == "") || r.ExitCode(false) != c.exit ||
			r.ExitCode(true) != strict || !says(text.String(), c.says...) {
			t.Errorf("%s: certain %t, exit code %d, and\n%s", c.name, r.Certain, r.ExitCode(false), &text)
		}
	}
	if got := askFiles(t, shop+filled, explain.Query{}); !says(got, "0 broken, 0 warnings", "a controller may fill it") {
		t.Errorf("--all with an empty slice:\n%s", got)
	}
}

// folder writes files, whose names and contents alternate.
func folder(t *testing.T, files ...string) manifest.Input {
	root := t.TempDir()
	for i := 0; i < len(files); i += 2 {
		path := filepath.Join(root, files[i])
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(files[i+1]), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return manifest.Input{Paths: []string{root}}
}

func TestOverlaysThatDisagreeAreNotAnsweredForOneOfThem(t *testing.T) {
	route := document("traefik.io/v1alpha1", "IngressRoute", "r, namespace: shop",
		"routes: [{match: 'Host(`prod.example`)', services: [{name: api, port: 80}]}]")
	in := folder(t, "base/kustomization.yaml", "resources: [all.yaml]",
		"base/all.yaml", deployment("shop", "cart", "", "")+deployment("shop", "api", "", "")+service("shop", "api"),
		"dev/kustomization.yaml", "resources: [../base, own.yaml]", "dev/own.yaml", strings.ReplaceAll(route, "prod.", "dev."),
		"prod/kustomization.yaml", "resources: [../base, own.yaml]", "prod/own.yaml", route+networkPolicy("shop", "p",
			"podSelector: {matchLabels: {app: cart}}"))
	for _, c := range []struct {
		to, from string
		says     []string
	}{
		{"pod/cart-pod:8080", "deploy/api", []string{`"delivered" for`, `dev, but "dropped" for`, "choose one with -k"}},
		{"api:80", "deploy/cart", []string{"delivered", "!choose one"}},
		{"http://prod.example", "lan", []string{"delivered", "prod", "!choose one"}},
	} {
		r, _, err := ExplainFiles(t.Context(), in, explain.Query{To: c.to, From: c.from, Namespace: "shop"})
		got := string(r.Verdict) + strings.Join(r.Notes, " ")
		if err != nil {
			got = err.Error()
		}
		if !says(got, c.says...) {
			t.Errorf("%s: %s", c.to, got)
		}
	}
}
