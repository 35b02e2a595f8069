package gateway_test

import (
	"strings"
	"testing"

	"minato/internal/source"
)

const (
	http    = "{name: http, port: 80, protocol: HTTP}"
	https   = "{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: cert}]}}"
	toWeb   = "backendRefs: [{name: web, port: 80}]"
	onEdge  = "parentRefs: [{name: edge}]"
	anySets = "allowedListeners: {namespaces: {from: All}}"
)

type example struct {
	name      string
	documents []string
	want      []string // parts of the snapshot's text
}

func check(t *testing.T, base []string, examples []example) {
	for _, e := range examples {
		t.Run(e.name, func(t *testing.T) {
			got := textOf(fill(t, source.NewBuilder(), append(append([]string{class}, base...), e.documents...)...))
			for _, want := range e.want {
				if !strings.Contains(got, want) {
					t.Errorf("missing %q in\n%s", want, got)
				}
			}
		})
	}
}

func docs(all ...string) []string { return all }

func TestListenersAndGateways(t *testing.T) {
	clients := func(ref, mode string) string {
		return "tls: {frontend: {default: {validation: {mode: " + mode + ", caCertificateRefs: [" + ref + "]}}}}"
	}
	set := func(name, listeners string) string {
		return object("ListenerSet", name, "parentRef: {name: edge, namespace: default}, listeners: ["+listeners+"]")
	}
	const named = "{name: a, port: 80, protocol: HTTP, hostname: a.test}"
	check(t, docs(secret(t, "cert"), secret(t, "other/cert"), authority(t, "ca")), []example{
		{"valid", docs(gateway("edge", http+","+https)), docs("served=true Accepted ResolvedRefs\n", "used=true",
			"port tcp-80 target=0\n  port tcp-443", "listener https kinds=[HTTPRoute GRPCRoute] routes=0 Accepted ResolvedRefs\n")},
		{"one bad listener leaves the others", docs(gateway("edge", http+", {name: x, port: 81, protocol: QUIC}")),
			docs("Accepted=True(ListenersNotValid)", "x kinds=[] routes=0 Accepted=False(UnsupportedProtocol)", "port tcp-80")},
		{"a certificate of another namespace needs a grant",
			docs(gateway("edge", strings.Replace(https, "name: cert", "name: cert, namespace: other", 1)),
				grant("other/wrong", "ListenerSet", "default", "kind: Secret")),
			docs("Accepted=False(ListenersNotValid)", "Accepted ResolvedRefs=False(RefNotPermitted) Programmed=False(Invalid)")},
		{"with the grant", docs(gateway("edge", strings.Replace(https, "name: cert", "name: cert, namespace: other", 1)),
			grant("other/g", "Gateway", "default", "kind: Secret, name: cert")), docs("port tcp-443")},
		{"options of other vendors may ask for protection",
			docs(gateway("edge", strings.Replace(https, "tls: {", "tls: {options: {example.com/mode: mutual}, ", 1))),
			docs("Accepted=False(UnsupportedValue)")},
		{"within a Gateway, all conflicting listeners lose", docs(gateway("edge", http+", {name: t, port: 80, protocol: TCP}, "+
			"{name: u, port: 80, protocol: UDP}")), docs("http kinds=[HTTPRoute GRPCRoute] routes=0 Accepted=False(ProtocolConflict)",
			"t kinds=[TCPRoute] routes=0 Accepted=False(ProtocolConflict)", "Accepted=True(ListenersNotValid) ResolvedRefs\n  port udp-80")},
		{"HTTPS and TLS share a port, and their names overlap", docs(gateway("edge",
			https+", {name: t, port: 443, protocol: TLS, hostname: a.test, tls: {mode: Passthrough}}")),
			docs("t kinds=[TLSRoute] routes=0 Accepted ResolvedRefs OverlappingTLSConfig=True(OverlappingHostnames)",
				"GRPCRoute] routes=0 Accepted ResolvedRefs OverlappingTLSConfig=True")},
		{"the older ListenerSet wins", docs(gateway("edge", http, anySets), set("z@2021", named), set("a@2022", named)),
			docs("ListenerSet default/z Accepted\n",
				"ListenerSet default/a Accepted=False(ListenersNotValid) Programmed=False(ListenersNotValid)",
				"Conflicted=True(HostnameConflict) Programmed=False(HostnameConflict)")},
		{"ListenerSets are not allowed by default", docs(gateway("edge", http), set("s", named)),
			docs("ListenerSet default/s Accepted=False(NotAllowed) Programmed=False(NotAllowed)")},
		{"an address of another type refuses everything", docs(set("s", named),
			gateway("edge", http, anySets, "addresses: [{type: Hostname, value: a.test}]")),
			docs("Accepted=False(UnsupportedAddress) ResolvedRefs Programmed=False(Invalid)\n  listener",
				"Accepted=False(ParentNotAccepted)")},
		{"parameters", docs(gateway("edge", http, "infrastructure: {parametersRef: {group: x.test, kind: K, name: p}}")),
			docs("Accepted=False(InvalidParameters)")},
		{"without a CA, only HTTPS is closed",
			docs(gateway("edge", http+","+https, clients("{group: '', kind: ConfigMap, name: none}", "AllowValidOnly"))),
			docs("Accepted=False(NoValidCACertificate) ResolvedRefs=False(InvalidCACertificateRef)", "tcp-80 target=0\n  listener")},
		{"a ClusterTrustBundle", docs(gateway("edge", https,
			clients("{group: certificates.k8s.io, kind: ClusterTrustBundle, name: ca}", "AllowValidOnly"))),
			docs("Accepted=False(NoValidCACertificate) ResolvedRefs=False(InvalidCACertificateKind)")},
		{"insecure fallback",
			docs(gateway("edge", https, clients("{group: '', kind: ConfigMap, name: ca}", "AllowInsecureFallback"))),
			docs("Accepted ResolvedRefs InsecureFrontendValidationMode=True(ConfigurationChanged)")},
		{"the Service in front has the target port", docs(gateway("edge", http+","+https),
			front("edge", "edge", "{name: a, port: 80, targetPort: 28001}, {name: b, port: 443, targetPort: 10250}")),
			docs("tcp-80 target=28001", "tcp-443 target=0")},
		{"but only if the Gateway owns it", docs(gateway("edge", http),
			front("edge", "earlier", "{port: 80, targetPort: 28001}")), docs("tcp-80 target=0")},
		{"nobody gets a contested target port", docs(gateway("edge", http), gateway("rival", https),
			front("edge", "edge", "{port: 80, targetPort: 28001}"), front("rival", "rival", "{port: 443, targetPort: 28001}")),
			docs("tcp-80 target=0", "tcp-443 target=0")},
	})
}

func TestRoutes(t *testing.T) {
	route := func(spec string) string { return object("HTTPRoute", "r", spec) }
	rules := func(rules string) []string { return docs(route(onEdge + ", rules: [" + rules + "]")) }
	policy := func(name, section, ca string) string {
		return object("BackendTLSPolicy", name, "targetRefs: [{group: '', kind: Service, name: web"+section+"}], "+
			"validation: {hostname: "+name[:1]+".test, caCertificateRefs: [{group: '', kind: ConfigMap, name: "+ca+"}]}")
	}
	tcp := func(name, backends string) string {
		return object("TCPRoute", name, onEdge+", rules: [{backendRefs: ["+backends+"]}]")
	}
	check(t, docs(authority(t, "ca"), service("other/web", "{port: 80}"),
		service("web", "{name: w, port: 80}, {name: h, port: 81, appProtocol: kubernetes.io/h2c}, "+
			"{name: s, port: 82, appProtocol: https}"),
		core("Namespace", "team", "spec: {}"),
		gateway("edge", "{name: a, port: 80, protocol: HTTP, hostname: '*.a.test'}, {name: db, port: 5432, protocol: TCP}, "+
			"{name: b, port: 81, protocol: HTTP, hostname: b.test, allowedRoutes: {namespaces: {from: Selector, selector: "+
			"{matchExpressions: [{key: kubernetes.io/metadata.name, operator: In, values: [team, default]}]}}}}"),
	), []example{
		{"all listeners that fit", rules("{" + toWeb + "}"),
			docs("listeners=[a b] Accepted ResolvedRefs\n  rule 0 -> default/web:80\n", "a kinds=[HTTPRoute GRPCRoute] routes=1")},
		{"a listener counts a route once", docs(route("parentRefs: [{name: edge, port: 80}, {name: edge, sectionName: a}]")),
			docs("a kinds=[HTTPRoute GRPCRoute] routes=1", "b kinds=[HTTPRoute GRPCRoute] routes=0")},
		{"section and port must both fit", docs(route("parentRefs: [{name: edge, sectionName: a, port: 81}]")),
			docs("Accepted=False(NoMatchingParent)")},
		{"a wildcard has any number of labels", docs(route(onEdge + ", hostnames: [x.y.a.test]")), docs("listeners=[a] ")},
		{"but at least one", docs(route(onEdge + ", hostnames: [a.test]")), docs("Accepted=False(NoMatchingListenerHostname)")},
		{"selected namespace", docs(object("HTTPRoute", "team/r", "parentRefs: [{name: edge, namespace: default}]")),
			docs("listeners=[b] Accepted")},
		{"other namespace", docs(object("HTTPRoute", "other/r", "parentRefs: [{name: edge, namespace: default}]")),
			docs("Accepted=False(NotAllowedByListeners)")},
		{"parents of others get no conditions", docs(object("Gateway", "theirs", "gatewayClassName: x, listeners: ["+http+"]"),
			route("parentRefs: [{name: theirs}, {name: none}, {group: '', kind: Service, name: web}]")),
			docs("there is no GatewayClass x", "unserved: there is no Gateway default/none", "neither a Gateway nor")},
		{"a missing grant hides whether the Service exists", rules("{backendRefs: [{name: none, namespace: other, port: 80}]}"),
			docs("Accepted ResolvedRefs=False(RefNotPermitted)")},
		{"granted", append(rules("{backendRefs: [{name: web, namespace: other, port: 80}]}"),
			grant("other/g", "HTTPRoute", "default", "kind: Service")), docs("ResolvedRefs\n  rule 0 -> other/web:80\n")},
		{"a grant for another name", append(rules("{backendRefs: [{name: web, namespace: other, port: 80}]}"),
			grant("other/g", "HTTPRoute", "default", "kind: Service, name: db")), docs("(RefNotPermitted)")},
		{"a missing port", rules("{backendRefs: [{name: web, port: 8080}]}"), docs("(BackendNotFound)", "no TCP port 8080")},
		{"another kind of backend", rules("{backendRefs: [{group: x.test, kind: Bucket, name: b}]}"), docs("(InvalidKind)")},
		{"an XBackend", rules("{backendRefs: [{group: gateway.networking.x-k8s.io, kind: XBackend, name: web}]}"),
			docs("ResolvedRefs=False(InvalidKind)")},
		{"a ClusterTrustBundle", append(rules("{"+toWeb+"}"), strings.Replace(policy("a", "", "ca"),
			"group: '', kind: ConfigMap", "group: certificates.k8s.io, kind: ClusterTrustBundle", 1)),
			docs("web:80 invalid", "Accepted=False(NoValidCACertificate) ResolvedRefs=False(InvalidKind)")},
		{"more body than the proxy holds in memory", rules("{filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, " +
			"backendRef: {name: web, port: 80}, forwardBody: {maxSize: 1048577}}}]}"),
			docs("Accepted=False(UnsupportedValue)", "maxSize")},
		{"appProtocol", rules("{backendRefs: [{name: web, port: 81}, {name: web, port: 82}]}"),
			docs("web:81 protocol=GRPC\n", "ResolvedRefs=False(UnsupportedProtocol)")},
		{"a filter of another vendor is never skipped",
			rules("{filters: [{type: ExtensionRef, extensionRef: {group: x.test, kind: Auth, name: a}}], " + toWeb + "}"),
			docs("Accepted ResolvedRefs=False(InvalidKind)\n  rule 0 fails: minato does not have the filter Auth.x.test a")},
		{"some rules fail", rules("{matches: [{path: {type: RegularExpression, value: 'a)|(b'}}]}, {" + toWeb + "}"),
			docs("Accepted ResolvedRefs PartiallyInvalid=True(UnsupportedValue)", "rule 1 -> default/web:80\n")},
		{"all rules fail, and still take their requests", rules("{filters: [{type: ExternalAuth}]}"),
			docs("listeners=[a b] Accepted=False(UnsupportedValue)", "a kinds=[HTTPRoute GRPCRoute] routes=0")},
		{"redirect and rewrite", rules("{filters: [{type: RequestRedirect, requestRedirect: {}}, " +
			"{type: URLRewrite, urlRewrite: {}}]}"), docs("Accepted=False(IncompatibleFilters)")},
		{"a header that would end the head", rules(`{filters: [{type: RequestHeaderModifier, requestHeaderModifier: ` +
			`{set: [{name: a, value: "b\r\nc: d"}]}}]}`), docs("Accepted=False(UnsupportedValue)")},
		{"a path with steps", rules("{matches: [{path: {value: /a/%2e%2e/b}}]}"), docs("Accepted=False(UnsupportedValue)")},
		{"a long timeout outlasts the usual silence", rules("{timeouts: {request: 5m}, " + toWeb + "}"),
			docs("web:80 readTimeout=5m0s sendTimeout=5m0s")},
		{"the policy for a port comes before older ones", append(rules("{"+toWeb+"}"), policy("a@2019", "", "ca"),
			policy("b@2021", ", sectionName: w", "ca"), policy("c@2022", ", sectionName: w", "ca")),
			docs("web:80 protocol=HTTPS serverName=b.test", "default/a ancestors=[default/edge] Accepted ResolvedRefs",
				"default/c ancestors=[default/edge] Accepted=False(Conflicted)")},
		{"an invalid policy never means plain HTTP", append(rules("{"+toWeb+"}"), policy("a", "", "none")),
			docs("web:80 invalid: BackendTLSPolicy default/a is invalid",
				"Accepted=False(NoValidCACertificate) ResolvedRefs=False(InvalidCACertificateRef)")},
		{"the oldest TCPRoute gets the connections", docs(tcp("a@2022", "{name: web, port: 81}"),
			tcp("b@2021", "{name: web, port: 80, weight: 3}, {name: none, port: 80}")),
			docs("tcp-5432 shares=[{default/web 80 3} {/ 0 1}]", "db kinds=[TCPRoute] routes=2")},
	})
}
