package gateway

import (
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
)

// The tests in this file are about the watch of package kube, but need the real API of this package's world.

// referenceReader watches the world like a proxy. It counts its watches of ConfigMaps, and can delay its reads by name.
type referenceReader struct {
	*source.Builder
	next    http.RoundTripper
	watches atomic.Int32
	delayed chan struct{} // gets a value when the read of an object named "second…" begins to wait for gate
	gate    sync.RWMutex
}

func (w *world) startReferenceReader() *referenceReader {
	r := &referenceReader{Builder: source.NewBuilder(), delayed: make(chan struct{}, 100)}
	account := w.server.PrivilegedConfig()
	account.Wrap(func(next http.RoundTripper) http.RoundTripper {
		r.next = next
		return r
	})
	client := must(kube.NewClient(account))
	w.run(func(ctx context.Context) error {
		return kube.Run(ctx, client, r.Builder, kube.WatchOptions{WatchIngresses: true, WatchGateways: true})
	})
	return r
}

func (r *referenceReader) RoundTrip(request *http.Request) (*http.Response, error) {
	query := request.URL.Query()
	if query.Has("watch") && strings.HasSuffix(request.URL.Path, "/configmaps") {
		r.watches.Add(1)
	}
	if strings.HasPrefix(query.Get("fieldSelector"), "metadata.name=second") {
		r.delayed <- struct{}{}
		r.gate.RLock()
		defer r.gate.RUnlock()
	}
	return r.next.RoundTrip(request)
}

func (r *referenceReader) rules(route string) []model.RouteRule {
	s := r.Current()
	if route := s.GatewayAPI.Route(model.ObjectRef{Kind: model.KindHTTPRoute, ObjectName: name(route)}); route != nil &&
		s.GatewayAPI.Synced && s.IngressesSynced {
		return route.Rules
	}
	return nil
}

// describeRule says how the first rule of a route is protected.
func (r *referenceReader) describeRule(route string) string {
	rules := r.rules(route)
	if rules == nil {
		return "absent"
	}
	if rules[0].Problem != "" {
		return "closed: " + rules[0].Problem
	}
	return describeAccess(rules[0].Policy.Access)
}

func describeAccess(access *model.AccessControl) string {
	switch {
	case access == nil:
		return "open"
	case access.Basic == nil:
		return fmt.Sprint(access.Allow)
	}
	admits := func(user string) bool {
		return access.Basic.Passwords.Match(context.Background(), model.Login{User: user, Password: "p"})
	}
	return fmt.Sprintf("first=%t second=%t", admits("first"), admits("second"))
}

func configMap(name, data string) string {
	return fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: %s}, data: {%s}}", name, data)
}

func routeProtectedBy(name string, configMaps ...string) string {
	var rules string
	for i, configMap := range configMaps {
		rules += fmt.Sprintf("{matches: [{path: {value: /%d}}], backendRefs: [{name: app, port: 80}], filters: "+
			"[{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: %s}}]},", i, configMap)
	}
	return fmt.Sprintf("{kind: HTTPRoute, metadata: {name: %s}, spec: {parentRefs: [{name: g}], rules: [%s]}}", name, rules)
}

func routeWithMissingConfigMaps(name string) string {
	var configMaps []string
	for i := range 16 {
		configMaps = append(configMaps, fmt.Sprint(name, "-", i))
	}
	return routeProtectedBy(name, configMaps...)
}

func replace(path, value string) string {
	return fmt.Sprintf("[{op: replace, path: %s, value: %s}]", path, value)
}

const filterName = "/spec/rules/0/filters/0/extensionRef/name"

func TestManyReferencesShareOneWatch(t *testing.T) {
	w := newWorld(t, true)
	w.create("{kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: minato, "+
		"listeners: [{name: l, port: 80, protocol: HTTP}]}}", configMap("unnamed", "allowlist-source-range: 10.3.0.0/16"))
	for i := range 10 {
		w.create(routeWithMissingConfigMaps(fmt.Sprint("early", i)))
	}
	r := w.startReferenceReader()
	expect := func(route, want string) {
		t.Helper()
		w.expect(func() string { return r.describeRule(route) }, want)
	}
	const missing = "there is no such ConfigMap"
	expect("early0", missing)

	for i := range 10 {
		w.create(routeWithMissingConfigMaps(fmt.Sprint("late", i)))
	}
	for i := range 10 {
		expect(fmt.Sprint("late", i), missing)
	}

	for _, route := range []string{"early0", "late9"} {
		w.create(configMap(route+"-0", "allowlist-source-range: 10.1.0.0/16"))
		expect(route, "[10.1.0.0/16]")
		w.patch("ConfigMap/"+route+"-0", "{data: {allowlist-source-range: 10.2.0.0/16}}")
		expect(route, "[10.2.0.0/16]")
		w.delete("ConfigMap/" + route + "-0")
		expect(route, missing)
	}

	r.Update(func(b *source.Batch) {
		if stored := len(b.GatewayConfigMaps.Sorted()); stored > 320 {
			t.Errorf("%d ConfigMaps are stored, want only the 320 that are named", stored)
		}
	})
	w.patch("HTTPRoute/early1", replace(filterName, "unnamed"))
	expect("early1", "[10.3.0.0/16]")
	if watches := r.watches.Load(); watches > 16 {
		t.Errorf("320 ConfigMaps have %d watches", watches)
	}
}

// authority returns a ConfigMap with a CA certificate that has this serial number.
func authority(name string, serial int64) string {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{SerialNumber: big.NewInt(serial)}
	der := must(x509.CreateCertificate(nil, template, template, public, private))
	return configMap(name, fmt.Sprintf("ca.crt: %q", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
}

func describeCAs(der [][]byte) string {
	if len(der) == 0 {
		return "no CA"
	}
	return fmt.Sprint("CA ", must(x509.ParseCertificate(der[0])).SerialNumber)
}

func TestReplacingAReferenceKeepsTheLastChecksUntilItIsRead(t *testing.T) {
	for mode, others := range map[string][]string{"by name": nil, "shared": {routeWithMissingConfigMaps("other")}} {
		t.Run(mode, func(t *testing.T) { checkReplacedReferences(t, others) })
	}
}

func checkReplacedReferences(t *testing.T, others []string) {
	passwords := func(name, user string) string {
		return fmt.Sprintf("{apiVersion: v1, kind: Secret, metadata: {name: %s}, stringData: {auth: '%s:{PLAIN}p'}}", name, user)
	}
	const (
		caRefs    = "caCertificateRefs: [{group: '', kind: ConfigMap, name: first-ca}]"
		basicAuth = "nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: "
	)
	w := newWorld(t, true)
	w.create(others...)
	w.create("{kind: Gateway, metadata: {name: g}, spec: {gatewayClassName: minato, listeners: [{name: l, port: 80, "+
		"protocol: HTTP}, {name: s, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: c}]}}], "+
		"tls: {frontend: {default: {validation: {"+caRefs+"}}}}}}",
		"{apiVersion: v1, kind: Service, metadata: {name: app}, spec: {ports: [{port: 80}]}}",
		"{kind: BackendTLSPolicy, metadata: {name: p}, spec: {targetRefs: [{group: '', kind: Service, name: app}], "+
			"validation: {hostname: a.test, "+caRefs+"}}}",
		"{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: i, annotations: {"+basicAuth+"first}}, "+
			"spec: {ingressClassName: minato, defaultBackend: {service: {name: app, port: {number: 80}}}}}",
		"{kind: HTTPRoute, metadata: {name: open}, spec: {parentRefs: [{name: g}], rules: [{matches: [{path: {value: /o}}]}]}}",
		routeProtectedBy("ranges", "first"), routeProtectedBy("users", "login"),
		configMap("first", "allowlist-source-range: 10.1.0.0/16"), configMap("second", "allowlist-source-range: 10.2.0.0/16"),
		configMap("second-new", "allowlist-source-range: 10.3.0.0/16"),
		routeProtectedBy("limited", "limited"), configMap("limited", "limit-rps: '1'"),
		passwords("second-added", "second"), passwords("second-narrowed", "second"),
		configMap("login", "allowlist-source-range: 10.1.0.0/16, auth-type: basic, auth-secret: first"),
		passwords("first", "first"), passwords("second", "second"), passwords("second-ingress", "second"),
		authority("first-ca", 1), authority("second-client-ca", 2), authority("second-backend-ca", 3))
	w.create(passwords("second-anywhere", "second"), passwords("second-hashed", "second"),
		"{apiVersion: v1, kind: Service, metadata: {name: admin}, spec: {ports: [{port: 80}]}}")
	for _, change := range []string{"backend", "host", "parent"} {
		w.create(configMap("second-"+change, "allowlist-source-range: 10.4.0.0/16"))
	}
	must(w.admin.NetworkingV1().IngressClasses().Create(t.Context(), &networkingv1.IngressClass{
		ObjectMeta: metav1.ObjectMeta{Name: "minato"},
		Spec:       networkingv1.IngressClassSpec{Controller: model.IngressController},
	}, metav1.CreateOptions{}))

	r := w.startReferenceReader()
	rule := func(route string) func() string { return func() string { return r.describeRule(route) } }
	w.expect(rule("open"), "open")

	clientCAs := func() string {
		return describeCAs(r.Current().GatewayAPI.Gateway(name("g")).Listeners[1].ClientValidation.CAs)
	}
	backendCAs := func() string {
		if backend := r.rules("ranges")[0].Backends[0]; backend.Problem == nil {
			return describeCAs(backend.Upstream.Trust.CAs)
		}
		return "closed"
	}
	ingressAccess := func() string { return describeAccess(r.Current().Ingress(name("i")).Policy().Access) }
	ingressIsClosed := func() string { return fmt.Sprint(r.Current().Ingress(name("i")).Protection().IsRequested()) }
	ranges := func(route string) func() string {
		return func() string {
			if rule := r.rules(route)[0]; rule.Problem == "" {
				return fmt.Sprint(rule.Policy.Access.Allow)
			}
			return "closed"
		}
	}
	moved := func(configMap, path, value string) string {
		return fmt.Sprintf("[{op: replace, path: %s, value: %s}, {op: add, path: %s, value: %s}]",
			filterName, configMap, path, value)
	}
	const firstUser, secondUser = "first=true second=false", "first=false second=true"

	for _, c := range []struct {
		object, patch         string
		state                 func() string
		before, during, after string
	}{
		{"HTTPRoute/ranges", replace(filterName, "second"), rule("ranges"), "[10.1.0.0/16]", "[10.1.0.0/16]", "[10.2.0.0/16]"},
		{"HTTPRoute/ranges", replace(filterName, "second-missing"), rule("ranges"), "[10.2.0.0/16]", "[10.2.0.0/16]", "closed"},
		{"ConfigMap/login", "{data: {auth-secret: second}}", rule("users"), firstUser, firstUser, secondUser},
		{"Ingress/i", "{metadata: {annotations: {" + basicAuth + "second-ingress}}}", ingressAccess,
			firstUser, firstUser, secondUser},
		{"Gateway/g", replace("/spec/tls/frontend/default/validation/caCertificateRefs/0/name", "second-client-ca"),
			clientCAs, "CA 1", "CA 1", "CA 2"},
		{"BackendTLSPolicy/p", replace("/spec/validation/caCertificateRefs/0/name", "second-backend-ca"),
			backendCAs, "CA 1", "CA 1", "CA 3"},
		// Only the names wait. A new check, or a narrower one, never leaves the last version open.
		{"ConfigMap/limited", "{data: {auth-type: basic, auth-secret: second-added}}", rule("limited"),
			"open", "closed", secondUser},
		{"Ingress/i", "{metadata: {annotations: {" + basicAuth + "second-narrowed, " +
			"nginx.ingress.kubernetes.io/limit-rps: '1'}}}", ingressIsClosed, "false", "true", "false"},
		// The last settings are never combined with new ones, and other tools' annotations do not count.
		{"ConfigMap/login", "{data: {allowlist-source-range: null, auth-secret: second-anywhere}}", ranges("users"),
			"[10.1.0.0/16]", "[10.1.0.0/16]", "[]"},
		{"HTTPRoute/limited", moved("second-backend", "/spec/rules/0/backendRefs/0/name", "admin"), rule("limited"),
			secondUser, "closed", "[10.4.0.0/16]"},
		{"HTTPRoute/limited", moved("second-host", "/spec/hostnames", "[admin.test]"), rule("limited"),
			"[10.4.0.0/16]", "closed", "[10.4.0.0/16]"},
		{"HTTPRoute/limited", moved("second-parent", "/spec/parentRefs/0/port", "80"), rule("limited"),
			"[10.4.0.0/16]", "closed", "[10.4.0.0/16]"},
		{"Ingress/i", "{metadata: {annotations: {" + basicAuth + "second-hashed, kapp.k14s.io/original: x}}}",
			ingressIsClosed, "false", "false", "false"},
		// A rule that gains protection does not stay open.
		{"HTTPRoute/open", "[{op: add, path: /spec/rules/0/filters, value: [{type: ExtensionRef, " +
			"extensionRef: {group: '', kind: ConfigMap, name: second-new}}]}]", rule("open"), "open", "closed", "[10.3.0.0/16]"},
	} {
		w.expect(c.state, c.before)
		for len(r.delayed) > 0 {
			<-r.delayed
		}

		r.gate.Lock()
		w.patch(c.object, c.patch)
		<-r.delayed
		got := c.state()
		r.gate.Unlock()

		if !strings.HasPrefix(got, c.during) {
			t.Errorf("%s, until the new object is read: got %q, want %q", c.object, got, c.during)
		}
		w.expect(c.state, c.after)
	}
}
