package client

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"minato/internal/apply/status"
	"minato/internal/gather/manifest"
	"minato/internal/inspect/dashboard"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/remote"
	"minato/internal/inspect/show"
	"minato/internal/model"
	"minato/internal/route"
	"minato/test/kit/testenv"
)

// marker matches the start and the end of every part of a planted credential. So it also finds one that was shortened,
// escaped, cut at a separator or changed to lower case.
var marker = regexp.MustCompile(`(?i)zq|qz`)

// The characters between the parts of a credential.
var (
	anyCharacters = []string{"", "@", ":", "/", "//", "%40", "%zz", `"`, "'", "`", " ", "\n", "#", "?", "&", "=", ";",
		"$", `\`, ")", "]", "é"}
	urlCharacters  = []string{"", "-", "_", "%2F", "%40", "~", "+"}
	lineCharacters = []string{"", "@", ":", "/", "%40", "'", " ", "#", "?", "&", "=", ";", ")", "é"}
)

// newCredential returns three marked parts with random characters between them.
func newCredential(random *rand.Rand, characters []string) string {
	var b strings.Builder
	for i := range 3 {
		if i > 0 {
			b.WriteString(characters[random.IntN(len(characters))])
		}
		fmt.Fprintf(&b, []string{"zq%xqz", "ZQ%XQZ"}[random.IntN(2)], random.IntN(1<<12))
	}
	return b.String()
}

// hidingPlace is a place in manifests where people put credentials.
type hidingPlace struct {
	name       string
	characters []string
	// values are the forms of the value, with SECRET for the credential. The files have VALUE for one of them as a
	// quoted string, or RAW for it as it is.
	values []string
	files  map[string]string
	// destinations are explained too, and may contain RAW.
	destinations []string
	// shown must be in the output, which proves that the value has got there.
	shown string
}

const (
	gatewayManifests = `
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: minato},
  spec: {controllerName: minato.io/gateway}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
  spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: shop}, spec: {parentRefs: [{name: edge}],
  hostnames: [shop.example], rules: [{%s, backendRefs: [{name: web, port: 80}]}]}}
`
	ingressManifest = `
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: %s, annotations: {%s}},
  spec: {ingressClassName: nginx, rules: [{host: shop.example, http: {paths: [{path: /, pathType: Prefix,
    backend: {service: {name: web, port: {number: 80}}}}]}}]}}
`
	nginxClass = `
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: nginx},
  spec: {controller: k8s.io/ingress-nginx}}
`
	traefikManifest = `
---
{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: shop},
  spec: {routes: [{kind: Rule, match: VALUE, services: [{name: web, port: 80}]}]}}
`
)

// inKustomization adds fields to a kustomization with a Service.
func inKustomization(fields string) map[string]string {
	return map[string]string{"kustomization.yaml": "bases: [web.yaml]\n" + fields, "web.yaml": webManifests}
}

// inComponent is inKustomization for a component, whose errors kustomize quotes once more.
func inComponent(fields string) map[string]string {
	files := inKustomization("components: [part]")
	files["part/kustomization.yaml"] = "apiVersion: kustomize.config.k8s.io/v1alpha1\nkind: Component\n" + fields
	return files
}

// objectsFile has plain manifests, which `show` and the dashboard can get too.
const objectsFile = "objects.yaml"

func inObjects(text string) map[string]string {
	return map[string]string{objectsFile: webManifests + text}
}

func inRule(fields string) map[string]string {
	return inObjects(fmt.Sprintf(gatewayManifests, fields))
}

// inAnnotations adds an Ingress with annotations of ingress-nginx, and after it any others.
func inAnnotations(annotations string, others ...string) map[string]string {
	annotations = strings.ReplaceAll(annotations, "nginx/", "nginx.ingress.kubernetes.io/")
	return inObjects(nginxClass + fmt.Sprintf(ingressManifest, "site", annotations) + strings.Join(others, ""))
}

func hidingPlaces() []hidingPlace {
	const host = "private.example"
	var (
		webURLs = []string{"https://ci:SECRET@private.example/a", "https://private.example:8443/a?v=1&token=SECRET"}
		gitURLs = append([]string{"ci:SECRET@private.example:org/repo.git", "git::https://ci:SECRET@private.example/a//b",
			"ssh://ci:SECRET@private.example:22/a?ref=v1", "https://ci:SECRET@private.example/a?access_token=SECRET"},
			webURLs...)
		tokenURLs = []string{"https://SECRET@private.example/a", "https://private.example/a?X-Amz-Signature=SECRET"}
		plain     = []string{"SECRET"}
		shop      = []string{"http://shop.example/", "ingress/site"}
		routes    = []string{"http://shop.example/", "httproute/shop"}
		patches   = []string{"stringData:\n  password: SECRET\n broken", "- password: [SECRET", "SECRET",
			"{kind: Secret, stringData: {password: 'SECRET'}}", strings.Repeat("a: b\n", 100) + "- SECRET"}
		mainIngress = strings.Replace(fmt.Sprintf(ingressManifest, "main", ""), "name: web", "name: stable", 1)
	)

	return []hidingPlace{
		{"a remote base", anyCharacters, gitURLs, inKustomization("resources: [VALUE]"), []string{"gone:80"}, host},
		{"a token for a base", urlCharacters, tokenURLs, inKustomization("components: [VALUE]"), nil, host},
		{"a remote patch", anyCharacters, webURLs, inKustomization("patches: [{path: VALUE}]"), nil, host},
		{"an inline patch", anyCharacters, patches, inKustomization("patches: [{patch: VALUE}]"), nil,
			"kustomization.yaml:2: kustomize cannot render it: unable to parse SM or JSON patch"},
		{"a patch in a component", anyCharacters, patches, inComponent("patches: [{patch: VALUE}]"), nil,
			"part/kustomization.yaml:3: kustomize cannot render it: unable to parse SM or JSON patch"},
		{"a patch without a target", urlCharacters, []string{"- {op: add, path: /data/a, value: SECRET}"},
			inKustomization("patchesJson6902: [{patch: VALUE}]"), nil, "must specify a target"},
		{"a patch in place of a path", anyCharacters, []string{"stringData:\n  password: SECRET"},
			inKustomization("patches: [{path: VALUE}]"), nil, "YAML in place of a path"},
		{"a literal", urlCharacters, plain, inKustomization("secretGenerator: [{name: db, literals: [VALUE]}]"), nil,
			"expected key=value"},
		{"a literal in place of a file", anyCharacters, []string{"password=SECRET"},
			inKustomization("secretGenerator: [{name: db, files: [VALUE], envs: [VALUE]}]\n" +
				"configMapGenerator: [{name: db, files: [VALUE]}]"), nil, "password=***"},
		{"a generator without its base", anyCharacters, []string{"password=SECRET"},
			inKustomization("secretGenerator: [{name: db, behavior: merge, literals: [VALUE]}]"), nil,
			"Secret db does not exist"},
		{"a Secret without a name", anyCharacters, plain, map[string]string{"kustomization.yaml": "resources: [db.yaml]",
			"db.yaml": "{apiVersion: v1, kind: Secret, stringData: {password: VALUE}}"}, nil,
			"'./db.yaml': missing metadata.name"},
		{"a part of a value", anyCharacters, []string{"password=SECRET"},
			inKustomization("secretGenerator: [{name: db, literals: [VALUE]}]\n" +
				"configMapGenerator: [{name: db, literals: [VALUE]}]\n" +
				"replacements: [{source: {kind: ConfigMap, fieldPath: data.password, options: {delimiter: x, index: 9}},\n" +
				"  targets: [{select: {kind: Service}, fieldPaths: [metadata.name]}]}]"), nil, "index 9 is out of bounds"},
		{"an unquoted password", urlCharacters, []string{"*SECRET", "!!int SECRET", "{[SECRET]: a}", "{~: SECRET}"},
			inObjects("---\napiVersion: v1\nkind: Secret\nstringData:\n  password: RAW\n"), nil, "invalid YAML"},
		{"the cluster of an Application", anyCharacters, webURLs, map[string]string{"web/web.yaml": webManifests,
			"app.yaml": "{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: a},\n" +
				"  spec: {source: {path: web}, destination: {server: VALUE}}}"}, nil, host},
		{"an externalName", lineCharacters, webURLs,
			inObjects("---\n{apiVersion: v1, kind: Service, metadata: {name: db},\n" +
				"  spec: {type: ExternalName, externalName: VALUE}}"), nil, "spec.externalName: Invalid value"},

		{"a header match", anyCharacters, []string{"SECRET", "${KEY:=SECRET}", "${OTHER=SECRET}"},
			inRule("matches: [{headers: [{name: X-Api-Key, value: VALUE}]}]"), routes, "header x-api-key=***"},
		{"a cookie match", anyCharacters, []string{"theme=dark; session=SECRET"},
			inRule("matches: [{headers: [{name: Cookie, value: VALUE}]}]"), routes, "theme=dark; session=***"},
		{"a cookie with any name", urlCharacters, []string{"remember_me=SECRET", "uid=SECRET; a=b", "SECRET; a=b"},
			inRule("matches: [{headers: [{name: Cookie, value: VALUE}]}]"), routes, "header cookie="},
		{"a query match", anyCharacters, plain, inRule("matches: [{queryParams: [{name: token, value: VALUE}]}]"), routes,
			"argument token=***"},
		{"a header pattern", urlCharacters, []string{"Bearer SECRET", "(SECRET"},
			inRule("matches: [{headers: [{type: RegularExpression, name: authorization, value: VALUE}]}]"), routes,
			"authorization"},
		{"a header that is set", urlCharacters, []string{"SECRET", "a$SECRET"}, inRule("filters: [{type: " +
			"RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-token, value: VALUE}]}}]"), routes, "header x-token"},
		{"a rule of Traefik", lineCharacters,
			[]string{"Host(`shop.example`) && Path(`/a`) && Header(`X-Api-Key`, `SECRET`)"},
			map[string]string{objectsFile: traefikManifest}, []string{"http://shop.example/"}, "Header(`X-Api-Key`, ***)"},

		{"auth-signin", anyCharacters, []string{"https://ci:SECRET@private.example/$unknown"},
			inAnnotations("nginx/auth-url: 'http://web.default.svc/', nginx/auth-signin: VALUE"), shop, host},
		{"auth-url", anyCharacters, []string{"https://ci:SECRET@private.example/"},
			inAnnotations("nginx/auth-url: VALUE"), shop, "auth-url"},
		{"a redirect", urlCharacters, webURLs, inAnnotations("nginx/permanent-redirect: VALUE"), shop, host},
		{"a mirror", urlCharacters, webURLs, inAnnotations("nginx/mirror-target: VALUE"), shop, host},
		{"a login before a host", urlCharacters, []string{"ci:SECRET@private.example"},
			inAnnotations("nginx/upstream-vhost: VALUE, nginx/server-alias: VALUE, nginx/proxy-ssl-name: VALUE, " +
				"nginx/mirror-target: 'http://a.example', nginx/mirror-host: VALUE, nginx/affinity: cookie, " +
				"nginx/session-cookie-domain: VALUE, nginx/enable-cors: 'true', nginx/cors-allow-origin: VALUE"), shop, host},
		{"a rewrite", urlCharacters, []string{"/private?api_key=SECRET"}, inAnnotations("nginx/rewrite-target: VALUE"), shop,
			"/private?api_key=***"},
		{"a canary", lineCharacters, plain, inAnnotations("nginx/canary: 'true', nginx/canary-by-header: X-Token, "+
			"nginx/canary-by-header-value: VALUE", mainIngress), shop, "=***"},
		{"a canary's pattern", urlCharacters, []string{"(SECRET"}, inAnnotations("nginx/canary: 'true', "+
			"nginx/canary-by-header: X-Token, nginx/canary-by-header-pattern: VALUE", mainIngress), shop, "missing closing )"},
		{"a snippet", lineCharacters, []string{`proxy_set_header Authorization "SECRET"; gzip on;`},
			inAnnotations("nginx/configuration-snippet: VALUE"), shop, "have no effect: gzip"},
		{"a condition", lineCharacters, []string{`if ($http_x_api_key != "SECRET") { return 403; }`,
			`if ($http_x_api_key != "SECRET") { unknown; }`},
			inAnnotations("nginx/configuration-snippet: VALUE"), shop, "$http_x_api_key != ***"},
		{"an unclear snippet", urlCharacters, []string{`proxy_set_header A "b"SECRET;`},
			inAnnotations("nginx/server-snippet: VALUE"), shop, "its syntax is not clear"},

		{"the destination", urlCharacters, []string{"ci:SECRET@shop.example/a", "shop.example/a?token=SECRET"},
			inAnnotations("nginx/force-ssl-redirect: 'true'"), []string{"http://RAW"}, "shop.example/a"},
		{"the destination at a Gateway", anyCharacters, []string{"ci:SECRET@shop.example/a", "shop.example/a?key=SECRET"},
			inRule("matches: [{path: {value: /b}}]"), []string{"gateway/edge=http://RAW"}, "shop.example"},
	}
}

func TestNoOutputHasAPlantedCredential(t *testing.T) { plantCredentials(t, hidingPlaces()) }

func TestNoOutputAboutChartsHasAPlantedCredential(t *testing.T) {
	testenv.WithEachHelm(t, plantCredentialsInCharts)
}

func plantCredentialsInCharts(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	repository := httptest.NewServer(http.NotFoundHandler())
	defer repository.Close()
	host := repository.Listener.Addr().String()

	inSource := func(source string) map[string]string {
		return map[string]string{
			"web/Chart.yaml":         "{apiVersion: v2, name: web, version: 1.0.0}",
			"web/templates/web.yaml": `{{ with .Values.session }}{{ fail (print "rejected " .) }}{{ end }}`,
			"app.yaml": "{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: a}, " +
				"spec: {source: " + source + "}}",
		}
	}
	plantCredentials(t, []hidingPlace{
		{"a repository", urlCharacters, []string{"http://ci:SECRET@" + host, "http://" + host + "/?token=SECRET"},
			inSource("{chart: web, repoURL: VALUE}"), nil, host + " answers with status 404"},
		{"a file of values", anyCharacters, []string{"https://ci:SECRET@private.example/prod.yaml",
			"https://ci:SECRET?SECRET@private.example/prod.yaml", "https://private.example/prod.yaml?token=SECRET"},
			inSource("{path: web, helm: {valueFiles: [VALUE]}}"), nil, "without the values of prod.yaml"},
		{"a value", anyCharacters, []string{"SECRET"}, inSource("{path: web, helm: {valuesObject: {session: VALUE}}}"), nil,
			"rejected ***"},
	}, "--helm-download="+host)
}

// plantCredentials tries each form of a value in each place, and searches all outputs.
func plantCredentials(t *testing.T, places []hidingPlace, flags ...string) {
	const rounds = 2
	for i, place := range places {
		t.Run(place.name, func(t *testing.T) {
			random := rand.New(rand.NewPCG(1, uint64(i)))
			for _, form := range slices.Repeat(place.values, rounds) {
				value := strings.ReplaceAll(form, "SECRET", newCredential(random, place.characters))
				outputs := place.outputs(t, value, flags)

				shown := false
				for _, name := range slices.Sorted(maps.Keys(outputs)) {
					shown = shown || strings.Contains(outputs[name], place.shown)
					if marker.MatchString(outputs[name]) {
						t.Fatalf("%s shows the credential of %q:\n%s", name, value, outputs[name])
					}
				}
				if !shown {
					t.Fatalf("no output for %q has %q:\n%s", value, place.shown, slices.Collect(maps.Values(outputs)))
				}
			}
		})
	}
}

// outputs plants a value, and returns all that minato prints about the files, by the name of the command.
func (p hidingPlace) outputs(t *testing.T, value string, flags []string) map[string]string {
	t.Chdir(t.TempDir())
	plant := strings.NewReplacer("VALUE", toJSON(t, value), "RAW", value)
	for name, text := range p.files {
		if err := write(name, plant.Replace(text)); err != nil {
			t.Fatal(err)
		}
	}

	outputs := map[string]string{}
	run := func(formats string, args ...string) {
		for format := range strings.FieldsSeq(formats) {
			command := slices.Concat(args, flags, []string{"-f", ".", "-o", format})
			outputs[strings.Join(command, " ")] = string(transcript(command))
		}
	}
	run("text json yaml sarif github", "explain", "--calls", "-v")
	run("text json", "migrate", "ingress")
	for _, to := range p.destinations {
		run("text json", "explain", plant.Replace(to), "--from", "lan", "-v")
		run("text", "explain", plant.Replace(to), "--from", "lan")
	}

	if p.files[objectsFile] != "" {
		cluster := plannedCluster(t)
		outputs["show routes"] = showRoutes(t, cluster.World.Snapshot)
		outputs["the dashboard"] = browse(t, cluster)
	}
	return outputs
}

func plannedCluster(t *testing.T) *remote.Cluster {
	sets, err := manifest.ReadMerged(manifest.Input{Paths: []string{objectsFile}})
	if err != nil {
		t.Fatal(err)
	}
	cluster, err := remote.FromManifests(t.Context(), sets[0].Objects, nil)
	if err != nil {
		t.Fatal(err)
	}
	return cluster
}

// showRoutes returns both formats of `show routes`. They have the texts of all Events and conditions of routes.
func showRoutes(t *testing.T, s *model.Snapshot) string {
	view, err := show.NewView("routes", show.World{Snapshot: s, RoutePlan: route.New(s)}, model.ServiceName{})
	if err != nil {
		t.Fatal(err)
	}

	var text strings.Builder
	if err := view.WriteText(&text); err != nil {
		t.Fatal(err)
	}
	return text.String() + toJSON(t, view.Rows)
}

// fixedSnapshot is a dashboard.Source that never changes.
type fixedSnapshot struct{ *model.Snapshot }

func (f fixedSnapshot) Current() *model.Snapshot           { return f.Snapshot }
func (fixedSnapshot) Subscribe() (<-chan struct{}, func()) { return nil, func() {} }

// browse returns the state of the dashboard, and its answers to a click on each route.
func browse(t *testing.T, cluster *remote.Cluster) string {
	page := dashboard.Handler(dashboard.Config{
		Source:  fixedSnapshot{cluster.World.Snapshot},
		Board:   new(status.Board),
		Check:   func(context.Context) (check.Report, error) { return cluster.Check(""), nil },
		Explain: func(_ context.Context, q explain.Query) (explain.Result, error) { return cluster.Explain(q) },
	})
	get := func(path string) string {
		response := httptest.NewRecorder()
		page.ServeHTTP(response, httptest.NewRequest(http.MethodGet, path, nil))
		return response.Body.String()
	}

	all := get("/state")
	var state dashboard.State
	if err := json.Unmarshal([]byte(all), &state); err != nil {
		t.Fatal(err)
	}
	for _, ingress := range state.Ingresses {
		for _, r := range ingress.Routes {
			all += get("/explain?from=lan&to=" + url.QueryEscape(r.URL))
		}
	}
	return all
}

func toJSON(t *testing.T, value any) string {
	text, err := json.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestHiddenValuesStillDecideTheRoute(t *testing.T) {
	t.Chdir(t.TempDir())
	files := inRule("matches: [{queryParams: [{name: version, value: v2}, {name: token, value: zq1}]}]")
	if err := write(objectsFile, files[objectsFile]); err != nil {
		t.Fatal(err)
	}

	for to, want := range map[string]string{
		"http://shop.example/?version=v2&token=zq1": "exit 0",
		"http://shop.example/?version=v2&token=zq2": "exit 3",
		"httproute/shop:0":                          "argument version=v2 with argument token=***",
		"httproute/shop:1":                          `has no rule "1"`,
	} {
		out := string(transcript([]string{"explain", "-v", to, "--from", "lan", "-f", "."}))
		if !strings.Contains(out, want) || marker.MatchString(out) {
			t.Errorf("%s: want %q and no credential, got\n%s", to, want, out)
		}
	}

	if page := browse(t, plannedCluster(t)); !strings.Contains(page, "the Gateway forwards to") {
		t.Errorf("a click on the rule does not reach its backends:\n%s", page)
	}
}
