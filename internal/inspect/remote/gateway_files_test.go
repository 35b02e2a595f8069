package remote

import (
	"strings"
	"testing"

	"minato/internal/inspect/explain"
)

const gatewayV1 = "gateway.networking.k8s.io/v1"

func TestGatewaysInManifests(t *testing.T) {
	web := document("v1", "Pod", "web, labels: {app: web}", "containers: [{ports: [{containerPort: 80}]}]") +
		document("v1", "Service", "web", "selector: {app: web}, ports: [{port: 80}]")
	const toWeb = "backendRefs: [{name: web, port: 80}]"
	route := func(name, parent, rule string) string {
		return document(gatewayV1, "HTTPRoute", name,
			"parentRefs: [{"+parent+"}], hostnames: [a.example], rules: [{"+rule+"}]")
	}
	gateway := func(metadata, class, listener string) string {
		return document(gatewayV1, "Gateway", metadata, "gatewayClassName: "+class+", listeners: [{name: l, "+listener+"}]")
	}
	const plain, secure = "protocol: HTTP, port: 80",
		"protocol: HTTPS, port: 443, hostname: a.example, tls: {certificateRefs: [{name: tls}]}"
	edge, shop := gateway("edge", "vendor", plain), web+route("shop", "name: edge", toWeb)
	tuned := gateway("edge", "minato, infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: tuning}}", plain)
	selecting := gateway("edge", "vendor", plain+", allowedRoutes: {namespaces: {from: Selector, "+
		"selector: {matchLabels: {open: x}}}}")
	redirect := route("up", "name: edge, sectionName: http",
		"filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]")
	far := route("shop", "name: edge", "backendRefs: [{name: db, namespace: data, port: 80}]")
	db := document("v1", "Service", "db, namespace: data", "ports: [{port: 80}]")
	extension := web + route("shop", "name: edge",
		"filters: [{type: ExtensionRef, extensionRef: {group: a.example, kind: Auth, name: a}}], "+toWeb)
	backendTLS := func(section, trust string) string {
		return document(gatewayV1, "BackendTLSPolicy", "p", `targetRefs: [{group: "", kind: Service, name: web`+section+
			"}], validation: {hostname: a.example, "+trust+"}")
	}
	http, https, all := explain.Query{To: "http://a.example/"}, explain.Query{To: "https://a.example/"}, explain.Query{}
	login := document("gateway.envoyproxy.io/v1alpha1", "SecurityPolicy", "auth",
		"oidc: {}, targetRef: {group: gateway.networking.k8s.io, kind: HTTPRoute, name: shop}")
	const blocking = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: tuning}, " +
		"data: {block-external-access: 'true'}}\n---\n"
	internal := tuned + blocking + strings.Replace(shop, "a.example", "a.example, api", 1)
	alias := document("v1", "Service", "api",
		"type: ExternalName, externalName: gateway-edge-7506d366.default.svc.cluster.local")
	caller := document("v1", "Pod", "caller", "containers: [{env: [{name: API_URL, value: 'http://api:80'}]}]")
	listenerAuth := func(class, server, headers string) string {
		return shop + gateway("edge", class, plain+", filters: {requests: [{type: ExternalAuth, externalAuth: {protocol: "+
			"HTTP, backendRef: {name: "+server+"}, http: {allowedResponseHeaders: ["+headers+"]}}}]}")
	}
	api, fromLAN := explain.Query{To: "http://api/"}, explain.Query{To: http.To, From: explain.FromLAN}
	for _, c := range []struct {
		name, manifests string
		q               explain.Query
		want            []string
	}{
		{"a class that is not in the files", edge + shop, http,
			[]string{"delivered: the Gateway forwards to 10.244.0.2:80 (HTTPRoute default/shop",
				"HTTPRoute default/shop is at"}},
		{"the same for --all", edge + shop, all, []string{"1 Gateway and 1 route: 0 broken, 0 warnings"}},
		{"a misspelled class", edge + shop + document(gatewayV1, "GatewayClass", "vendors", "controllerName: a.example/b"),
			http, []string{`verdict refused cause there is no GatewayClass "vendor"`, "gatewayClassName to vendors"}},
		{"a Gateway that is not in the files", web + route("shop", "name: edge, sectionName: http", toWeb), http,
			[]string{"delivered: ", "Gateway default/edge: it is not in the files"}},
		{"the same for --all", shop, all, []string{"0 Gateways and 1 route: 0 broken", "it is not in the files"}},
		{"its listeners by their names", web + redirect + route("shop", "name: edge, sectionName: https", toWeb), https,
			[]string{"forwards to 10.244.0.2:80 (HTTPRoute default/shop"}},
		{"the redirect there", web + redirect + route("shop", "name: edge, sectionName: https", toWeb), http,
			[]string{"redirects to https://a.example/ with status 302"}},
		{"its listener for TLS", web + document(gatewayV1+"alpha2", "TLSRoute", "t",
			"parentRefs: [{name: edge}], hostnames: [a.example], rules: [{"+toWeb+"}]"), https,
			[]string{"delivered: the Gateway forwards to 10.244.0.2:80 (TLSRoute default/t", "terminates TLS itself"}},
		{"a Gateway in another namespace", gateway("edge, namespace: infra", "vendor", plain) + shop, all,
			[]string{"1 broken", "there is no Gateway default/edge", "add `namespace: infra`"}},
		{"a Namespace that is not in the files", selecting + shop, all, []string{"0 broken", "has the label open"}},
		{"a Namespace without the label", selecting + shop + document("v1", "Namespace", "default", ""), all,
			[]string{"1 broken", "NotAllowedByListeners"}},
		{"a grant that is not in the files", edge + far, all, []string{"0 broken", "the ReferenceGrant that HTTPRoute"}},
		{"no grant beside the Service", edge + far + db, all,
			[]string{"1 broken", "create a ReferenceGrant in namespace data"}},
		{"a misspelled Service", edge + web + route("shop", "name: edge", "backendRefs: [{name: wep, port: 80}]"), all,
			[]string{"1 broken", "did you mean Service web?"}},
		{"an invalid listener beside a wider one", shop + gateway("edge", "vendor", "protocol: HTTPS, port: 443, "+
			"tls: {certificateRefs: [{name: tls}]}}, {name: exact, "+strings.Replace(secure, "name: tls", "name: c, kind: Pod", 1)),
			https, []string{"verdict refused cause listener exact of Gateway default/edge is invalid"}},
		{"another vendor's filter", edge + extension, http, []string{"delivered: ", "the filter Auth a of HTTPRoute"}},
		{"the same for minato", gateway("edge", "minato", plain) + extension, http,
			[]string{"refused at the Gateway", "error 500"}},
		{"a Secret of a Certificate", gateway("edge", "vendor", secure) + shop +
			document("cert-manager.io/v1", "Certificate", "c", "secretName: tls"), https,
			[]string{"delivered: ", "cert-manager would make for Certificate default/c"}},
		{"a Secret of an annotation", gateway("edge, annotations: {cert-manager.io/issuer: i}", "vendor", secure) + shop,
			all, []string{"0 broken", "cert-manager would make for Gateway default/edge"}},
		{"a Secret that nothing makes", gateway("edge", "vendor", secure) + shop, all,
			[]string{"0 broken", "Secret default/tls, which listener l of Gateway default/edge needs"}},
		{"a route of a mesh", web + route("shop", `group: "", kind: Service, name: web`, toWeb), all,
			[]string{"0 broken, 0 warnings", "which is no Gateway"}},
		{"a removed version", edge + web + document(gatewayV1+"alpha2", "HTTPRoute", "shop",
			"parentRefs: [{name: edge}], rules: [{"+toWeb+"}]"), explain.Query{To: "httproute/shop"},
			[]string{"delivered: ", "do not serve HTTPRoute as v1alpha2"}},
		{"another vendor's policy", edge + shop + document("a.example/v1", "SecurityPolicy", "auth",
			"targetRefs: [{group: gateway.networking.k8s.io, kind: HTTPRoute, name: shop}]"), all,
			[]string{"SecurityPolicy default/auth: minato does not apply this policy to HTTPRoute shop", "protects is open"}},
		{"a policy that closes", gateway("edge", "minato", plain) + shop + login, all,
			[]string{"1 broken", "cannot enforce SecurityPolicy default/auth (oidc)"}},
		{"a field with an unsigned number", gateway("edge", "minato", plain) + web + route("shop", "name: edge", toWeb+
			", filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, http: {}, forwardBody: {maxSize: 10}, "+
			"backendRef: {name: web, port: 80}}}]"), all, []string{"1 route: 0 broken"}},
		{"a login on the listener", listenerAuth("minato", "web, port: 80", "X-User"), http, []string{"delivered: ",
			"on listener l: let in only the requests that default/web:80 allows with the header X-User", "must log in"}},
		{"its server lacks the port", listenerAuth("minato", "web, port: 81", "X-User"), http,
			[]string{"refused at the Gateway", "error 500", "has no TCP port 81"}},
		{"the same for --all", listenerAuth("minato", "web, port: 81", "X-User"), all,
			[]string{"1 broken", "the requests of listener l get error 500"}},
		{"it names no header", listenerAuth("minato", "web, port: 80", ""), all, []string{"1 broken", "/robots.txt"}},
		{"which another controller does not need", listenerAuth("vendor", "web, port: 80", ""), http,
			[]string{"delivered: ", "must log in"}},
		{"sessions of both API versions", gateway("edge", "minato", plain) + web +
			route("old", "name: edge", "sessionPersistence: {sessionName: old, cookieConfig: {}}, "+toWeb) +
			route("new", "name: edge", "sessionPersistence: {cookie: {name: new}}, "+toWeb), all,
			[]string{"2 routes: 0 broken, 0 warnings"}},
		{"the old name is read", gateway("edge", "minato", plain) + web +
			route("old", "name: edge", "sessionPersistence: {sessionName: 'a b'}, "+toWeb), all,
			[]string{"1 broken", `"a b" in sessionPersistence cannot be the name of a cookie`}},
		{"its own controller enforces it", edge + shop + login, all, []string{"0 broken", "protects is closed"}},
		{"the same with one target", edge + shop + document("a.example/v1", "Limit", "l",
			"targetRef: {group: gateway.networking.k8s.io, kind: Gateway, name: edge}"), http,
			[]string{"Limit default/l: minato does not apply this policy to Gateway edge"}},
		{"a BackendTLSPolicy for a port by its number", gateway("edge", "minato", plain) + shop + backendTLS(
			`, sectionName: "80"`, "wellKnownCACertificates: System"), all,
			[]string{"1 broken", ":9: BackendTLSPolicy default/p: it is not accepted", "set sectionName to the name"}},
		{"a BackendTLSPolicy whose ConfigMap is not in the files", edge + shop + backendTLS("",
			`caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}]`), all, []string{"0 broken, 0 warnings"}},
		{"parameters that are not in the files", tuned + shop, all,
			[]string{"0 broken", "ConfigMap default/tuning: it is not"}},
		{"parameters with a wrong version of TLS", tuned + shop + "---\n{apiVersion: v1, kind: ConfigMap, " +
			"metadata: {name: tuning}, data: {ssl-protocols: TLS13}}\n", http, []string{"verdict refused", "ssl-protocols"}},
		{"parameters with the PROXY protocol", tuned + shop + "---\n{apiVersion: v1, kind: ConfigMap, metadata: " +
			"{name: tuning}, data: {use-proxy-protocol: 'true', proxy-real-ip-cidr: 192.0.2.0/24}}\n", http,
			[]string{"one of [192.0.2.0/24]; these must begin with the PROXY protocol"}},
		{"wrong parameters of an IngressClass", web + "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: p}, " +
			"data: {ssl-protocols: TLS13}}\n---\n" + document("networking.k8s.io/v1", "IngressClass", "minato", "controller: "+
			"minato.io/ingress, parameters: {kind: ConfigMap, scope: Namespace, namespace: default, name: p}") +
			document("networking.k8s.io/v1", "Ingress", "shop", "ingressClassName: minato, rules: [{host: a.example, http: "+
				"{paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]"), http,
			[]string{"503", "correct the ConfigMap with the parameters"}},
		{"an internal Gateway by its alias", internal + alias, api, []string{"delivered: the Gateway forwards to"}},
		{"the same for --all", internal + alias + caller, all, []string{"2 Services", "0 broken, 0 warnings"}},
		{"without the alias", internal, api, []string{"create an ExternalName Service for gateway-edge-7506d366."}},
		{"with a wrong alias", internal + strings.Replace(alias, "366", "367", 1), api, []string{"no such name"}},
		{"from the LAN", internal, fromLAN, []string{"is a ClusterIP", "block-external-access makes the Gateway"}},
		{"beside a public Gateway", internal + gateway("public", "minato", plain) + route("www", "name: public", toWeb),
			fromLAN, []string{"forwards to 10.244.0.2:80 (HTTPRoute default/www"}},
		{"an IngressClass cannot be internal", web + blocking + document("networking.k8s.io/v1", "IngressClass",
			"minato", "controller: minato.io/ingress, "+
				"parameters: {kind: ConfigMap, scope: Namespace, namespace: default, name: tuning}") +
			document("networking.k8s.io/v1", "Ingress", "shop",
				"ingressClassName: minato, defaultBackend: {service: {name: web, port: {number: 80}}}"), all,
			[]string{"1 broken", "it is only for Gateways"}},
		{"a Service beside a route for every host", edge + web + document(gatewayV1, "HTTPRoute", "shop",
			"parentRefs: [{name: edge}]"), explain.Query{To: "http://web/"}, []string{"delivered: to 10.244."}},
	} {
		got := askFiles(t, c.manifests, c.q)
		for _, want := range c.want {
			if !strings.Contains(strings.Join(strings.Fields(got), " "), want) {
				t.Errorf("%s: want %q, got\n%s", c.name, want, got)
			}
		}
	}
}

func TestErrorsInGatewayManifests(t *testing.T) {
	listener := func(fields string) string {
		return "gatewayClassName: c, listeners: [{name: l, port: 80, " + fields + "}]"
	}
	for _, c := range []struct{ version, kind, spec, want string }{
		{"v1", "HTTPRoute", "hostname: [a.example]", "unknown field spec.hostname"},
		{"v1", "HTTPRoute", "hostnames: [A.example]", "spec.hostnames[0]"},
		{"v1", "HTTPRoute", "rules: [{backendRefs: [{name: web}]}]", "backendRefs[0].port: Required"},
		{"v1", "HTTPRoute", "rules: [{backendRefs: [{name: web, port: http}]}]", "must be a whole number"},
		{"v1", "HTTPRoute", "rules: [{matches: [{path: {type: Prefix}}]}]", `Unsupported value: "Prefix"`},
		{"v1", "HTTPRoute", "rules: [{matches: [{path: {value: api}}]}]", `must start with "/"`},
		{"v1", "HTTPRoute", "rules: [{filters: [{type: URLRewrite}]}]", "the settings of the type URLRewrite"},
		{"v1", "HttpRoute", "", "write HTTPRoute"},
		{"v2", "HTTPRoute", "", "use " + gatewayV1},
		{"v1", "Gateway", "gatewayClassName: c", "spec.listeners: Required"},
		{"v1", "Gateway", listener("protocol: TCP, hostname: a.example"), "no host names"},
		{"v1", "Gateway", listener("protocol: HTTPS, tls: {mode: Passthrough}"), "use the protocol TLS"},
		{"v1beta1", "ReferenceGrant", "to: [{kind: Service}]", "spec.from: Required"},
	} {
		text := document("gateway.networking.k8s.io/"+c.version, c.kind, "a", c.spec)
		r, err := CheckFiles(t.Context(), stdin(text))
		if err != nil || !strings.Contains(strings.Join(r.Errors, "\n"), c.want) {
			t.Errorf("%swant %q, got %q, %v", text, c.want, r.Errors, err)
		}
	}
}
