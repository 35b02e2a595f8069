package remote

import (
	"strings"
	"testing"

	"minato/internal/inspect/explain"
)

var backend = deployment("shop", "api", "", "") + service("shop", "api") + deployment("shop", "cart", "", "")

func TestWhatCiliumRejectsIsAFinding(t *testing.T) {
	for rules, want := range map[string]string{
		`ingress: []`: "it has no rule",
		`ingress: [{toPorts: [{ports: [{port: 80}]}]}]`:                            "a port needs quotes",
		`ingress: [{toPorts: [{ports: [{port: "80"}], rules: {http: [{}]}}]}]`:     "needs `protocol: TCP`",
		`egress: [{toFQDNs: [{matchName: "*.example.org"}]}]`:                      "use matchPattern",
		`egress: [{toCIDRSet: [{cidr: 10.0.0.0/8, except: [192.168.0.0/16]}]}]`:    "is not within",
		`egress: [{toEntities: [world], toEndpoints: [{matchLabels: {app: db}}]}]`: "only one kind of peers",
	} {
		all := backend + document("cilium.io/v2", "CiliumNetworkPolicy", "p, namespace: shop", "endpointSelector: {}, "+rules)
		got := askFiles(t, all, explain.Query{}) + askFiles(t, all, explain.Query{To: "api:80", Namespace: "shop"})
		if !says(got, want, "[ValueInvalid]", "verdict unknown") {
			t.Errorf("%s:\n%s", rules, got)
		}
	}
}

func TestAVariableInAPolicyOfCiliumMayHaveAnyValue(t *testing.T) {
	for _, rule := range []string{`fromEntities: ["${FROM}"]`, `toPorts: [{ports: [{port: "8080", protocol: "${P}"}]}]`} {
		all := backend + document("cilium.io/v2", "CiliumNetworkPolicy", "p, namespace: shop",
			"endpointSelector: {}, ingress: [{"+rule+"}]")
		got := askFiles(t, all, explain.Query{}) +
			askFiles(t, all, explain.Query{To: "api:80", From: "deploy/cart", Namespace: "shop"})
		if !says(got, "0 broken, 0 warnings", "verdict unknown", "!rejects") {
			t.Errorf("%s:\n%s", rule, got)
		}
	}
}

func TestCiliumsSpecialSelectors(t *testing.T) {
	ingress := document("networking.k8s.io/v1", "Ingress", "i, namespace: shop", "ingressClassName: cilium, rules: [{host: "+
		"a.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: api, port: {number: 80}}}}]}}]")
	const everywhere, reserved = "CiliumClusterwideNetworkPolicy", "{matchExpressions: [{key: 'reserved:ingress', operator: "
	for _, c := range []struct{ kind, selector, rule, to, from, want string }{
		{everywhere, "{}", "{fromEntities: [cluster]}", "http://a.test", "lan", "unknown: " + everywhere},
		{everywhere, reserved + "Exists}]}", "{fromCIDR: [10.0.0.0/8]}", "http://a.test", "lan", "unknown: " + everywhere},
		{everywhere, reserved + "Exists}]}", "{}", "api:80", "deploy/cart", "  delivered"},
		{everywhere, reserved + "DoesNotExist}]}", "{fromEntities: [ingress]}", "http://a.test", "lan", "  delivered"},
		{everywhere, reserved + "DoesNotExist}]}", "{}", "api.shop:80", "deploy/cart", "  no such name"},
		{"CiliumNetworkPolicy", "{matchLabels: {io.kubernetes.pod.namespace: other}}", "{}", "api:80", "deploy/cart",
			"  dropped"},
	} {
		policy := document("cilium.io/v2", c.kind, "p, namespace: shop", "endpointSelector: "+c.selector+", ingress: ["+c.rule+"]")
		got := askFiles(t, backend+ingress+policy, explain.Query{To: c.to, From: c.from, Namespace: "shop"})
		if verdict, _, _ := strings.Cut(got, "\n"); !strings.Contains(verdict, c.want) {
			t.Errorf("%+v:\n%s", c, got)
		}
	}
}

func TestARouteOfTraefikIsCertainOnlyIfTraefikLoadsIt(t *testing.T) {
	route := func(metadata, match, service, spec string) string {
		return document("traefik.io/v1alpha1", "IngressRoute", "r, namespace: shop"+metadata,
			"routes: [{match: 'Host(`a.test`)"+match+"', services: [{name: api, port: 80"+service+"}]}]"+spec)
	}
	plain, classed := route("", "", "", ""), route(", annotations: {kubernetes.io/ingress.class: inner}", "", "", "")
	traefik := func(args string) string {
		return deployment("shop", "traefik", "", "image: 'traefik:v3.1', args: [--entrypoints.web.address=:80, "+args+"]")
	}
	values := func(text string) string {
		return document("helm.cattle.io/v1", "HelmChartConfig", "traefik, namespace: kube-system", `valuesContent: "`+text+`"`)
	}
	const crd, delivered, unknown = "--providers.kubernetescrd", "verdict delivered", "verdict unknown"
	across := strings.Replace(route("", "", ", namespace: shop", ""), "r, namespace: shop", "r, namespace: edge", 1)
	for _, c := range []struct {
		name, manifests string
		says            []string
	}{
		{"the provider is on", plain + traefik(crd), []string{delivered}},
		{"the provider is off", plain + traefik(""), []string{unknown, crd}},
		{"an old API group", strings.Replace(plain, "traefik.io", "traefik.containo.us", 1) + traefik(crd),
			[]string{"error 404", "Traefik 3 does not read"}},
		{"a class of nobody", classed, []string{unknown, `"inner"`}},
		{"the class of Traefik", classed + traefik(crd+".ingressclass=inner"), []string{delivered}},
		{"no class, but Traefik has one", plain + traefik(crd+".ingressclass=inner"), []string{unknown}},
		{"its namespace", plain + traefik("'"+crd+".namespaces=a,shop'"), []string{delivered}},
		{"its namespace in a list", plain + values(`kubernetesCRD:\n namespaces:\n - a\n - shop\n`), []string{delivered}},
		{"other namespaces", plain + traefik(crd+".namespaces=a"), []string{unknown}},
		{"across namespaces", across + values(`providers:\n kubernetesCRD:\n  allowCrossNamespace: true\n`),
			[]string{delivered}},
		{"the option is a comment", across + values(`providers:\n kubernetesCRD:\n  # allowCrossNamespace: true\n`),
			[]string{"error 404", "only with allowCrossNamespace"}},
		{"the option of another provider", across + values(`providers:\n kubernetesIngress:\n  allowCrossNamespace: true\n`),
			[]string{unknown}},
		{"a missing transport", route("", "", ", serversTransport: x", ""), []string{unknown, "ServersTransport shop/x"}},
		{"a transport", route("", "", ", serversTransport: x", "") +
			document("traefik.io/v1alpha1", "ServersTransport", "x, namespace: shop", ""), []string{delivered}},
		{"a health check", route("", "", ", healthCheck: {path: /}", ""), []string{unknown}},
		{"the only backend has no weight", route("", "", ", weight: 0", ""), []string{delivered}},
		{"a token in the rule", route("", " && Header(`Key`, `hu)sh`)", "", ""),
			[]string{unknown, "Header(`Key`, ***)", "!sh`"}},
		{"a token like a variable", route("", " && Header(`Key`, `a$HUSH`)", "", ""), []string{unknown, "!HUSH"}},
		{"a token as a default", route("", " && Query(`key`, `${KEY:=hush}`)", "", ""), []string{unknown, "!hush"}},
		{"a # in an argument", plain + traefik("'--a=#', "+crd), []string{delivered}},
		{"a rule may deny the client's egress", plain + document("cilium.io/v2", "CiliumNetworkPolicy", "p, namespace: shop",
			"endpointSelector: {}, egress: [{toEntities: [all]}], egressDeny: [{toEntities: [cluster], "+
				"toPorts: [{ports: [{port: '8000'}]}]}]"), []string{unknown, "shop/p may block"}},
		{"a route for all TCP", plain + document("traefik.io/v1alpha1", "IngressRouteTCP", "t, namespace: shop",
			"routes: [{match: 'HostSNI(`*`)', services: [{name: api, port: 80}]}]"), []string{unknown, "IngressRouteTCP"}},
		{"the same at its own entry point", plain + document("traefik.io/v1alpha1", "IngressRouteTCP", "t, namespace: shop",
			"entryPoints: [db], routes: [{match: 'HostSNI(`*`)', services: [{name: api, port: 80}]}]"), []string{delivered}},
		{"the client's egress is limited", plain + networkPolicy("shop", "p", "podSelector: {matchLabels: {app: cart}}, "+
			"policyTypes: [Egress]"), []string{unknown, "shop/p may block the connection from pod shop/cart-pod to Traefik"}},
	} {
		got := askFiles(t, backend+c.manifests, explain.Query{To: "http://a.test", From: "deploy/cart", Namespace: "shop"})
		if !says(got, c.says...) {
			t.Errorf("%s:\n%s", c.name, got)
		}
	}
	for match, want := range map[string]string{" || Hosts(`b.test`)": "no matcher Hosts",
		" && Query(`a`, `hush`) (Path(`/`))": "an operator is missing", " && Query(`a` `hush`)": "is wrong"} {
		if got := askFiles(t, backend+route("", match, "", ""), explain.Query{}); !says(got, want, "!hush") {
			t.Errorf("%s:\n%s", match, got)
		}
	}
	beside := networkPolicy("shop", "p", "podSelector: {matchLabels: {app: api}}, "+
		"ingress: [{from: [{podSelector: {matchLabels: {app: traefik}}}]}]")
	if got := askFiles(t, backend+plain+traefik(crd)+beside, explain.Query{}); !says(got, "0 broken, 0 warnings") {
		t.Errorf("Traefik runs beside its backend:\n%s", got)
	}
}
