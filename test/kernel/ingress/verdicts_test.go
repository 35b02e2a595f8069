//go:build linux

package ingress_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/yaml"

	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/trace"
	"minato/internal/inspect/remote"
	"minato/internal/migrate/ingress"
	"minato/internal/migrate/preflight"
	"minato/internal/model"
	"minato/internal/source/nginx"
	"minato/test/kit/preflighttest"
)

// site is an Ingress for site.test. Its annotations are written without their prefix.
func site(name, class, port string, annotations ...string) string {
	all := ""
	for _, a := range annotations {
		all += nginx.AnnotationPrefix + a + ","
	}
	return fmt.Sprintf(`---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {namespace: default, name: %s, annotations: {%s}},
 spec: {ingressClassName: %s, rules: [{host: site.test, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: web, port: {%s}}}}]}}]}}
`, name, all, class, port)
}

const behindSite = `---
{apiVersion: v1, kind: Service, metadata: {namespace: default, name: web},
 spec: {clusterIP: 10.96.0.80, ports: [{name: http, port: 80, targetPort: 8080}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{name: http, port: 8080}],
 metadata: {namespace: default, name: web, labels: {kubernetes.io/service-name: web}},
 endpoints: [{addresses: [10.244.1.1]}]}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{name: web, port: 80}],
 metadata: {namespace: edge, name: controller, labels: {kubernetes.io/service-name: controller}},
 endpoints: [{addresses: [10.244.1.9], targetRef: {kind: Pod, namespace: edge, name: nginx}}]}
---
{apiVersion: v1, kind: Secret, metadata: {namespace: default, name: ca}, data: {ca.crt: bm90aGluZw==}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {namespace: default, name: headers}, data: {X-A: $unknown}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, spec: {controller: minato.io/ingress}}
`

// A cluster has the Ingress default/site, an ingress-nginx, and the pods of minato that are to replace it.
type cluster struct {
	ingresses string
	changes   []string // pairs of texts to replace in the two installations
	flag      string   // of ingress-nginx, which minato has too

	status  int    // of the proxy's answer
	codes   string // of explain --all, each with its severity
	unseen  string // the views that may not read the cause
	migrate string // the result of migrate ingress; empty: it stays with another controller
	blocks  string // the topics of migrate cluster
}

const (
	eighty    = "number: 80"
	program   = "- args: [/nginx-ingress-controller, --configmap=$(POD_NAMESPACE)/controller"
	classless = "--watch-ingress-without-class=True"
)

var closedSite = site("site", "nginx", eighty, "auth-tls-secret: default/ca")

var clusters = map[string]cluster{
	"a port":       {ingresses: site("site", "nginx", eighty), status: 200, migrate: ingress.Works},
	"a targetPort": {ingresses: site("site", "nginx", "number: 8080"), status: 200, migrate: ingress.Works},
	"a targetPort in minato's own class": {ingresses: site("site", "minato", "number: 8080"), status: 503,
		codes: "broken BackendPortMissing"},
	"no such port": {ingresses: site("site", "nginx", "number: 81"), status: 503, codes: "broken BackendPortMissing",
		migrate: ingress.Works},
	"a redirect needs no backend": {status: 200, migrate: ingress.Works, // the client follows it
		ingresses: site("site", "nginx", "number: 81", "permanent-redirect: 'http://ready/'")},
	"a rewrite makes the path an expression": {status: 200, migrate: ingress.Works,
		ingresses: strings.Replace(site("site", "nginx", eighty, "rewrite-target: /$1"), "path: /,", "path: '/(.*)',", 1)},
	"an invalid ca.crt": {ingresses: closedSite, status: 503, codes: "broken Closed", unseen: "kubeconfig files",
		migrate: ingress.Closed, blocks: "closed"},
	"an unknown variable": {status: 503, codes: "broken Closed", unseen: "kubeconfig files", migrate: ingress.Closed,
		blocks: "closed", ingresses: site("site", "nginx", eighty, "auth-url: 'http://web.default.svc.cluster.local'",
			"auth-proxy-set-headers: default/headers")},
	"an invalid range": {ingresses: site("site", "nginx", eighty, "allowlist-source-range: bad"), status: 503,
		codes: "broken Closed", unseen: "kubeconfig files", migrate: ingress.Closed, blocks: "closed"},
	"the same in minato's own class": {ingresses: site("site", "minato", eighty, "allowlist-source-range: bad"),
		status: 503, codes: "broken Closed"},
	"a switch that is True": {ingresses: site("site", "null", eighty), flag: classless, status: 200,
		migrate: ingress.Works},
	"a variable in a flag": {ingresses: closedSite, status: 503, codes: "broken Closed", unseen: "kubeconfig files",
		migrate: ingress.Closed, blocks: "closed", changes: []string{program, "- env: [{name: NS, value: edge}]\n" +
			"        args: [/nginx-ingress-controller, --configmap=$(NS)/controller"}},
	"the entrypoint of an image": {ingresses: closedSite, status: 503, codes: "broken Closed", unseen: "kubeconfig files",
		migrate: ingress.Closed, blocks: "closed", changes: []string{program, "- image: ingress-nginx/controller:v1\n" +
			"        args: [--configmap=edge/controller"}},
	"one host and path twice": {ingresses: site("z", "nginx", eighty) + site("site", "nginx", eighty), status: 200,
		codes: "note PathTaken", migrate: ingress.Works},
	"a canary alone": {ingresses: site("site", "nginx", eighty, "canary: 'true'"), status: 404,
		codes: "note CanaryUnused", migrate: ingress.Differs},
	"an invalid value": {ingresses: site("site", "nginx", eighty, "proxy-body-size: lots"), status: 200,
		codes: "note ValueInvalid", migrate: ingress.Works}, // both programs take their default
	"a value that only minato applies": {ingresses: site("site", "nginx", eighty, "rewrite-target: '/?a=b'"), status: 200,
		codes: "note ValueInvalid", migrate: ingress.Differs},
	"a class that nobody serves": {ingresses: site("site", "other", eighty), status: 404, codes: "broken ClassUnserved",
		unseen: "files", migrate: ingress.Differs},
}

func TestTheCommandsAgreeWithTheProxy(t *testing.T) {
	for name, c := range clusters {
		t.Run(name, c.test)
	}
}

func TestNoVerdictDependsOnTheWordingOfAFinding(t *testing.T) {
	model.FormatText = func(string, ...any) string { return "a placeholder" }
	defer func() { model.FormatText = fmt.Sprintf }()
	TestTheCommandsAgreeWithTheProxy(t)
}

func (c cluster) test(t *testing.T) {
	if c.flag != "" {
		c.changes = []string{program, program + ", " + c.flag, "take-over-flag: []", "take-over-flag: [" + c.flag + "]"}
	}
	manifests := strings.NewReplacer(c.changes...).Replace(preflighttest.TakeOverManifests) + behindSite + c.ingresses
	var policy model.IngressPolicy
	must(t, errors.Join(policy.AddTakeOverClasses("nginx"), policy.AddTakeOverConfigMaps("edge/controller"),
		policy.AddTakeOverFlag(c.flag)))
	w := newWorldWith(t, policy, append(decode(t, manifests), newIngress("ready", "nginx", "ready Prefix / ready"))...)
	w.serve("ready", 1) // its pod is also that of Service web
	if w.exposed("ready"); c.codes != "broken ClassUnserved" {
		w.exposed("site")
	}
	if response, body := w.send(http.MethodGet, "http://site.test/"); response.StatusCode != c.status {
		t.Errorf("the proxy answers with %s: %s", response.Status, body)
	}
	c.testExplain(t, w, manifests)
	c.testMigrate(t, w)
}

func (c cluster) testExplain(t *testing.T, w *world, manifests string) {
	q := explain.Query{To: "ingress/site", From: "lan"}
	agree := func(view string, ask func(explain.Query) (explain.Result, error), all check.Report) {
		r, err := ask(q)
		must(t, err)
		var codes []string
		for _, f := range slices.Concat(all.Findings, all.Notes) {
			if f.Name == "site" {
				codes = append(codes, fmt.Sprint(f.Severity, " ", f.Code))
			}
		}
		want := map[bool]explain.Verdict{true: explain.Delivered, false: explain.Refused}[c.status == 200]
		if strings.Contains(c.unseen, view) {
			if len(codes) > 0 || !r.NotChecked.Has(model.UncheckedObject) {
				t.Errorf("%s: --all finds %q, and not checked are %q", view, codes, r.NotChecked)
			}
		} else if r.Verdict != want || strings.Join(codes, ", ") != c.codes {
			t.Errorf("%s: --all finds %q, and the request is %s: %s", view, codes, r.Verdict, r.Reason)
		}
	}
	outside, err := remote.Read(t.Context(), w.api, "default")
	must(t, err)
	outside.World.ResolveUpstream = func(string) ([]netip.Addr, error) {
		return []netip.Addr{netip.MustParseAddr(nodeAddr)}, nil
	}
	agree("kubeconfig", outside.Explain, outside.Check("default"))

	own := explain.World{Snapshot: w.source.Current(), Names: outside.World.Names, ProxyService: model.IngressService}
	agree("instance", func(q explain.Query) (explain.Result, error) { return trace.Explain(own, q) },
		check.Run(own, "default"))

	files := func() manifest.Input {
		return manifest.Input{Paths: []string{"-"}, Stdin: strings.NewReader(manifests)}
	}
	all, err := remote.CheckFiles(t.Context(), files())
	must(t, err)
	agree("files", func(q explain.Query) (explain.Result, error) {
		r, _, err := remote.ExplainFiles(t.Context(), files(), q)
		return r, err
	}, all)
}

func (c cluster) testMigrate(t *testing.T, w *world) {
	m, err := ingress.Check(t.Context(), w.api, model.IngressPolicy{})
	must(t, err)
	results := map[string]ingress.IngressCheck{}
	for _, i := range m.Ingresses {
		results[i.Ingress] = i
	}
	if got := results["default/site"]; got.Result != c.migrate || m.Controllers[0].ConfigMap != "edge/controller" {
		t.Errorf("migrate ingress: %+v, served by %+v", got, m.Controllers[0])
	}
	read, err := preflight.Read(t.Context(), w.api)
	must(t, err)
	var topics []string
	for _, f := range preflight.Check(read).Findings {
		if f.Class == "nginx" && f.Level == preflight.Blocks {
			topics = append(topics, f.Topic)
		}
	}
	if read.TakeOverChecks["nginx"] == nil || strings.Join(topics, " ") != c.blocks {
		t.Errorf("migrate cluster: blocked by %q, with the outlook %+v", topics, read.TakeOverChecks["nginx"])
	}
}

func decode(t *testing.T, manifests string) (all []runtime.Object) {
	for _, document := range strings.Split(manifests, "\n---\n")[1:] {
		text, err := yaml.YAMLToJSON([]byte(document))
		must(t, err)
		o, _, err := scheme.Codecs.UniversalDeserializer().Decode(text, nil, nil)
		must(t, err)
		all = append(all, o)
	}
	return all
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
