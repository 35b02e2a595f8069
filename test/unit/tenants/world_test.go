// Package tenants tests that namespaces do not disturb each other's routes, from manifests to the route table.
package tenants

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"math/rand/v2"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// tenant writes random objects of one namespace.
type tenant struct {
	*rand.Rand
	name  string
	year  int // in which it creates them
	class string
	text  strings.Builder

	named   []string // the hosts of its rules, unless they are those of a canary
	hosts   []string // all of them, with aliases
	regex   bool     // a path without a host is a regular expression
	root    bool     // it has a rule for all paths without a host
	anyHost bool     // it has rules without a host, or only a default backend
}

func (t *tenant) one(of ...string) string { return of[t.IntN(len(of))] }

func (t *tenant) write(apiVersion, kind, name, metadata, rest string) {
	fmt.Fprintf(&t.text, "---\n{apiVersion: %s, kind: %s, metadata: {namespace: %s, name: %s, uid: %[3]s-%[4]s, "+
		"creationTimestamp: '%d-01-01T00:00:00Z', %s}, %s}\n", apiVersion, kind, t.name, name, t.year, metadata, rest)
}

var (
	hosts = []string{"", "", "", "x.test", "y.test", "*.test", "*.corp.test", "sso.corp.test", "web.a.svc"}
	paths = []string{"/", "/app", "/app/", "/appl", "/app/v1", "/b", "/(.*)", "/b(/|$)(.*)"}

	annotations = []string{
		"use-regex: 'true'", "rewrite-target: /new/$1", "app-root: /app", "force-ssl-redirect: 'true'",
		"server-snippet: 'unknown on;'", "server-snippet: 'return 403;'", "server-snippet: 'add_header X-By NS;'",
		"server-snippet: 'location /app/v1 { return 200 NS; }'", "server-snippet: 'deny all;'",
		"configuration-snippet: 'rewrite ^/app$ /b last;'", "permanent-redirect: 'https://NS.example'",
		"auth-url: 'http://web.NS.svc/'", "auth-url: 'https://sso.corp.test/'", "mirror-target: 'http://y.test'",
		"auth-tls-secret: NS/tls", "auth-tls-secret: NS/missing", "ssl-ciphers: ECDHE-RSA-AES128-GCM-SHA256",
		"backend-protocol: HTTPS", "proxy-ssl-secret: NS/tls", "ssl-passthrough: 'true'", "server-alias: y.test",
		"whitelist-source-range: 10.0.0.0/8", "canary: 'true', " + nginx.AnnotationPrefix + "canary-weight: '50'",
		"default-backend: web, " + nginx.AnnotationPrefix + "custom-http-errors: '404'",
	}
)

func (t *tenant) ingress(name string) {
	const backend = "{service: {name: web, port: {number: 80}}}"
	chosen := ""
	for range t.IntN(3) {
		a := nginx.AnnotationPrefix + strings.ReplaceAll(t.one(annotations...), "NS", t.name)
		if key, _, _ := strings.Cut(a, ":"); !strings.Contains(chosen, key) {
			chosen += a + ", "
		}
	}
	if strings.Contains(chosen, "server-alias") {
		t.hosts = append(t.hosts, "y.test")
	}
	spec, host, path := "ingressClassName: "+t.class, t.one(hosts...), t.one(paths...)
	if t.IntN(8) == 0 {
		spec, t.anyHost = spec+", defaultBackend: "+backend, true
	} else {
		kind := t.one("Prefix", "Prefix", "Exact", "ImplementationSpecific")
		spec += fmt.Sprintf(", rules: [{host: %q, http: {paths: [{path: %q, pathType: %s, backend: %s}]}}]", host, path,
			kind, backend)
		if !strings.Contains(chosen, "canary") {
			t.named = append(t.named, host)
			t.root = t.root || host == "" && path == "/" && kind != "Exact"
		}
		if t.hosts = append(t.hosts, host); host == "" {
			t.anyHost = true
			t.regex = t.regex || strings.Contains(chosen, "use-regex") || strings.Contains(chosen, "rewrite-target")
		}
	}
	if t.IntN(2) == 0 {
		spec += ", tls: [{secretName: tls" + t.one("", ", hosts: ['"+t.one(hosts[3:]...)+"']") + "}]"
	}
	t.write("networking.k8s.io/v1", "Ingress", name, "annotations: {"+chosen+"}", "spec: {"+spec+"}")
}

const gatewayAPI = model.GatewayGroup + "/v1"

// gateway writes a Gateway as minato has set it up with the target port given. Its owner has then asked for wanted.
func (t *tenant) gateway(given, wanted uint16) {
	t.write(gatewayAPI, "Gateway", "g", "", "spec: {gatewayClassName: minato, listeners: ["+t.listener()+"]}")
	front := model.GatewayService(model.ObjectName{Name: "g"}).Name
	t.write("v1", "Service", front, "ownerReferences: [{apiVersion: "+gatewayAPI+", kind: Gateway, name: g, uid: "+t.name+
		"-g, controller: true}]", fmt.Sprintf("spec: {clusterIP: None, ports: [{port: 443, targetPort: %d}]}", wanted))
	t.write("discovery.k8s.io/v1", "EndpointSlice", front, "labels: {kubernetes.io/service-name: "+front+
		", endpointslice.kubernetes.io/managed-by: minato-gateway}",
		fmt.Sprintf("addressType: IPv4, ports: [{port: %d}], endpoints: [{addresses: [192.0.2.1]}]", given))
}

func (t *tenant) listener() string {
	return "{name: l, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}" +
		t.one("", ", hostname: '*.test'", ", hostname: x.test") + "}"
}

func (t *tenant) route() {
	t.write(gatewayAPI, "HTTPRoute", "r", "",
		fmt.Sprintf("spec: {parentRefs: [{name: g, namespace: %s}], hostnames: [%s], "+
			"rules: [{matches: [{path: {value: %s}}], backendRefs: [{name: web, port: 80, namespace: %s}]}]}",
			t.one("a", t.name), t.one("", "x.test", "'*.test'"), t.one(paths[:5]...), t.one("a", t.name)))
}

// meddle writes an object of the Gateway API that names one of namespace a.
func (t *tenant) meddle() {
	switch kind := t.one("Gateway", "HTTPRoute"); t.IntN(7) {
	case 0:
		t.route()
	case 1:
		t.gateway(targetOfA+1, targetOfA+uint16(t.IntN(2)))
	case 2:
		t.write(gatewayAPI, "ListenerSet", "s", "", "spec: {parentRef: {name: g, namespace: a}, listeners: ["+
			t.listener()+"]}")
	case 3:
		t.write(gatewayAPI, "BackendTLSPolicy", "p", "", "spec: {targetRefs: [{group: '', kind: Service, name: web}], "+
			"validation: {hostname: x.test, wellKnownCACertificates: System}}")
	case 4:
		t.write(gatewayAPI, "ReferenceGrant", "g", "", "spec: {from: [{group: "+model.GatewayGroup+
			", kind: HTTPRoute, namespace: b}], to: [{group: '', kind: Service}]}")
		t.route()
	default:
		t.write("gateway.envoyproxy.io/v1alpha1", "SecurityPolicy", "p", "", "spec: {basicAuth: {users: {name: u}}, "+t.one(
			"targetSelectors: [{kind: "+kind+", namespaces: {from: All}}]",
			"targetRefs: [{group: "+model.GatewayGroup+", kind: "+kind+", namespace: a, name: "+t.one("g", "r")+"}]")+"}")
	}
}

const targetOfA = model.FirstGatewayTargetPort

// base returns the classes, and for each namespace a Service and a certificate whose first name is that namespace.
func base(t *testing.T) string {
	text := "{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: minato}, spec: {controller: " +
		"minato.io/ingress}}\n---\n{apiVersion: " + gatewayAPI + ", kind: GatewayClass, metadata: {name: minato}, " +
		"spec: {controllerName: minato.io/gateway}}\n"
	for _, name := range []string{"a", "b", "admin"} {
		public, private, _ := ed25519.GenerateKey(nil)
		c := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: append([]string{name}, hosts[3:]...)}
		der, err := x509.CreateCertificate(nil, c, c, public, private)
		key, keyErr := x509.MarshalPKCS8PrivateKey(private)
		if err := errors.Join(err, keyErr); err != nil {
			t.Fatal(err)
		}
		n := &tenant{name: name, year: 2000}
		n.write("v1", "Secret", "tls", "", fmt.Sprintf("type: kubernetes.io/tls, stringData: {tls.crt: %q, ca.crt: %[1]q, "+
			"tls.key: %q}", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
			pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})))
		n.write("v1", "Service", "web", "", "spec: {clusterIP: None, ports: [{port: 80}]}")
		text += n.text.String()
	}
	return text
}
