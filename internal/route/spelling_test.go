package route_test

import (
	"fmt"
	"math/rand/v2"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
	"minato/internal/source"
	"minato/test/kit/filesource"
	"minato/test/kit/testenv"
)

// target is a path of a Service, as one kind of server reads it.
type target struct{ service, server, path string }

// targets reads the path of a request as three kinds of servers do. It shares no code with package table.
func (d delivery) targets() []target {
	decode := func(text string) string {
		decoded, _ := url.PathUnescape(text)
		return decoded
	}
	clean := func(text string) string {
		cleaned := path.Clean(text)
		if strings.HasSuffix(text, "/") && cleaned != "/" {
			cleaned += "/"
		}
		return cleaned
	}

	withoutParameters := pathParameter.ReplaceAllString(d.path, "")
	return []target{
		{d.service, "nginx", clean(decode(d.path))},
		{d.service, "Tomcat", clean(decode(withoutParameters))},
		{d.service, "Go", decode(d.path)},
	}
}

var pathParameter = regexp.MustCompile(`;[^/]*`)

// randomRules generates the rules of one host. Each protected rule has an allowlist of its own.
type randomRules struct{ *rand.Rand }

func (r randomRules) pick(choices ...string) string { return choices[r.IntN(len(choices))] }

func (r randomRules) prefix() string {
	return r.pick("", "/a", "/a", "/b", "/a/a", "/a/b", "/b/a", "/b/b") // no rule names /c
}

func (r randomRules) ingresses() (documents []string) {
	withRegex := r.IntN(3) > 0
	for i := range 2 + r.IntN(4) {
		var annotations string
		if r.IntN(2) == 0 {
			annotations = fmt.Sprintf("nginx.ingress.kubernetes.io/allowlist-source-range: 192.0.2.%d/32,", i)
		}

		written := r.prefix()
		pathType := r.pick("Prefix", "Exact", "ImplementationSpecific")
		if withRegex && r.IntN(2) == 0 {
			written += r.pick("(/|$)(.*)", "/()(.*)", "/([^/]+)/(.*)", "/()([^/]+)", "()(.*)")
			annotations += "nginx.ingress.kubernetes.io/rewrite-target: " + r.pick("/$2", "/a/$2", "/b/$2", "/c")
		}

		documents = append(documents, fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress,
  metadata: {name: r%d, creationTimestamp: "200%[1]d-01-01T00:00:00Z", annotations: {%s}},
  spec: {ingressClassName: minato, rules: [{host: x, http: {paths: [
    {path: '/%s', pathType: %s, backend: {service: {name: %s, port: {number: 80}}}}]}}]}}`,
			i, annotations, strings.TrimPrefix(written, "/"), pathType, r.pick("one", "two")))
	}
	return documents
}

func (r randomRules) routes() (documents []string) {
	for i := range 2 + r.IntN(4) {
		var filters, backendFilters string
		if r.IntN(2) == 0 {
			filters = fmt.Sprintf("{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: r%d}},", i)
			documents = append(documents, fmt.Sprintf(
				"{apiVersion: v1, kind: ConfigMap, metadata: {name: r%d}, data: {allowlist-source-range: 192.0.2.%[1]d/32}}", i))
		}

		written := r.prefix()
		pathType := r.pick("PathPrefix", "PathPrefix", "PathPrefix", "Exact", "RegularExpression")
		rewrite := "{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /c}}}"
		switch pathType {
		case "RegularExpression":
			written += r.pick("/.*", "/[^/]+", "/.*/a", "/[^/]+/b.*")
		case "PathPrefix":
			rewrite = "{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: " +
				r.pick("/", "/", "/a", "/b") + "}}}"
		}
		switch r.IntN(5) {
		case 0, 1:
			filters += rewrite
		case 2:
			backendFilters = rewrite
		}

		documents = append(documents, fmt.Sprintf(`{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute,
  metadata: {name: r%d}, spec: {parentRefs: [{name: edge}], rules: [{matches: [{path: {type: %s, value: '/%s'}}],
    filters: [%s], backendRefs: [{name: %s, port: 80, filters: [%s]}]}]}}`,
			i, pathType, strings.TrimPrefix(written, "/"), filters, r.pick("one", "two"), backendFilters))
	}
	return documents
}

// spelling returns a path of at most three names, with odd separators, parameters and escapes.
func (r randomRules) spelling() string {
	spelled := r.pick("/", "/", "/", "//", "/;/", "/%2F", "/./")
	for range 1 + r.IntN(3) {
		spelled += r.pick("a", "a", "b", "b", "c", "%61", "%62")
		spelled += r.pick("/", "/", "/", "//", "%2F", "%2f", ";", ";x/", ";x%2F", "%3B", "/;/", "/./", "../", "%2F/")
	}
	return strings.TrimSuffix(spelled, r.pick("/", ""))
}

const commonObjects = `{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: minato},
  spec: {controllerName: minato.io/gateway}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, spec: {controller: minato.io/ingress}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
  spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: one}, spec: {clusterIP: 10.96.0.11, ports: [{port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: two}, spec: {clusterIP: 10.96.0.12, ports: [{port: 80}]}}`

func planOf(t *testing.T, documents []string) *route.Plan {
	t.Helper()
	var objects filesource.Objects
	if err := objects.Parse("test", []byte(commonObjects+"\n---\n"+strings.Join(documents, "\n---\n"))); err != nil {
		t.Fatal(err)
	}

	builder := source.NewBuilder()
	objects.Populate(builder)
	return route.New(builder.Current())
}

// delivery is a request as it reaches a backend, with the allowlists that it had to pass.
type delivery struct {
	service, path string
	allowlists    []string
}

// deliver follows a request through the proxy's lookup and rewrites. ok is false if it reaches no backend.
func deliver(port *table.Port, escaped string) (d delivery, ok bool) {
	parsed, err := table.ParsePath(escaped)
	if err != nil {
		return d, false
	}
	result := port.Lookup(table.Request{Host: "x", Path: parsed}, table.DefaultVariables)
	rule := result.Rule
	if rule == nil || rule.BlocksAll() || len(rule.Backends) == 0 {
		return d, false
	}

	for _, checked := range append([]*table.Rule{rule}, result.Guards...) {
		if access := checked.Policy.Access; access != nil {
			d.allowlists = append(d.allowlists, fmt.Sprint(access.Allow))
		}
	}

	sent, err := rule.RewritePath(parsed)
	d.service, d.path = rule.FirstPool().Service.Name, sent.Escaped
	for _, policy := range []*model.RoutePolicy{rule.Policy, rule.Backends[0].Policy} {
		if policy != nil && policy.PathModifier != nil {
			d.path = rule.ApplyPathChange(parsed, policy.PathModifier)
		}
	}
	return d, err == nil
}

func deliverAll(port *table.Port, paths []string) map[target][]delivery {
	byTarget := map[target][]delivery{}
	for _, path := range paths {
		if d, ok := deliver(port, path); ok {
			for _, target := range d.targets() {
				byTarget[target] = append(byTarget[target], d)
			}
		}
	}
	return byTarget
}

// plainPaths returns all paths of up to depth names, with and without a trailing slash.
func plainPaths(depth int) []string {
	paths := []string{"/"}
	if depth == 0 {
		return paths
	}

	for _, name := range []string{"/a", "/b", "/c"} {
		paths = append(paths, name)
		for _, rest := range plainPaths(depth - 1) {
			paths = append(paths, name+rest)
		}
	}
	return paths
}

// Whatever backend and path a spelling reaches, it passes all allowlists of some plain request that gets there too.
func TestNoSpellingReachesWhatOnlyProtectedRulesLeadTo(t *testing.T) {
	plain := plainPaths(6) // a rule strips up to three names from it, and a spelling has three
	seeds := testenv.PropertyTestRounds(uint64(300))

	for _, kind := range []string{"Ingress", "HTTPRoute"} {
		protectedTargets := 0
		for seed := range seeds {
			random := randomRules{rand.New(rand.NewPCG(seed, 0))}
			documents := random.routes()
			port := planOf(t, documents).GatewayPort(model.ObjectName{Namespace: "default", Name: "edge"}, 80)
			if kind == "Ingress" {
				documents = random.ingresses()
				port = planOf(t, documents).Port(route.IngressPort(false))
			}

			plainByTarget := deliverAll(port, plain)

			for range 400 {
				spelled := random.spelling()
				d, ok := deliver(port, spelled)
				if !ok {
					continue
				}

				isSkipped := func(allowlist string) bool { return !slices.Contains(d.allowlists, allowlist) }
				isNoStricter := func(other delivery) bool { return !slices.ContainsFunc(other.allowlists, isSkipped) }
				for _, target := range d.targets() {
					others := plainByTarget[target]
					if len(others) > 0 && !slices.ContainsFunc(others, isNoStricter) {
						t.Fatalf("seed %d: %s is delivered as %+v, and so reaches %+v; plain requests get there as %+v\n%s",
							seed, spelled, d, target, others[0], strings.Join(documents, "\n"))
					}
					if len(others) > 0 && len(d.allowlists) > 0 {
						protectedTargets++
					}
				}
			}
		}

		if protectedTargets < 1000 {
			t.Errorf("%s: only %d spellings have reached a protected path", kind, protectedTargets)
		}
	}
}
