package gateway_test

import (
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/source"
)

func annotated(kind, annotations string) string {
	return strings.Replace(object(kind, "r", onEdge+", rules: [{"+toWeb+"}]"), "metadata: {",
		"metadata: {annotations: {"+annotations+"}, ", 1)
}

func TestPluginsOfKongAreNeverSkipped(t *testing.T) {
	const plugins = "konghq.com/plugins: login"
	edge := gateway("edge", http+", {name: db, port: 5432, protocol: TCP}")
	check(t, docs(service("web", "{port: 80}"), edge), []example{
		{"HTTP", docs(annotated("HTTPRoute", plugins)), docs("Accepted=False(UnsupportedValue)", "rule 0 fails: ")},
		{"TCP", docs(annotated("TCPRoute", plugins)), docs("Accepted=False(UnsupportedValue)", "tcp-5432 shares=[]")},
		{"an empty list", docs(annotated("HTTPRoute", "konghq.com/plugins: ''")), docs("rule 0 -> default/web:80\n")},
	})
}

func TestAcceptedTellsWhatOtherImplementationsDoDifferently(t *testing.T) {
	const terminated = "{name: tls, port: 443, protocol: TLS, tls: {certificateRefs: [{name: cert}]}}"
	for _, c := range []struct{ kind, annotations, listener, want string }{
		{"HTTPRoute", "konghq.com/strip-path: 'true', example.com/owner: me", http,
			"accepted by minato; without effect: the annotation konghq.com/strip-path"},
		{"TCPRoute", "", terminated, "listener tls has the protocol TLS, which takes only TLSRoutes"},
		{"HTTPRoute", "", "{name: a, port: 80, protocol: HTTP, allowedRoutes: {kinds: [{kind: GRPCRoute}]}}",
			"listener a takes no HTTPRoutes; see allowedRoutes of Gateway default/edge"},
	} {
		s := fill(t, source.NewBuilder(), class, secret(t, "cert"), gateway("edge", c.listener),
			annotated(c.kind, c.annotations))
		r := s.GatewayAPI.Route(model.ObjectRef{Kind: c.kind, ObjectName: model.ObjectName{Namespace: "default", Name: "r"}})
		if got, _ := r.Parents[0].Conditions.Get(model.Accepted); got.Message != c.want {
			t.Errorf("got %q, want %q", got.Message, c.want)
		}
	}
}

func TestTLSOptionsAreJudgedByTheControllerOfTheGateway(t *testing.T) {
	edge := gateway("edge", strings.Replace(https, "tls: {", "tls: {options: {x.test/mode: mutual}, ", 1))
	for class, valid := range map[string]bool{"minato": false, "other": true} {
		b := source.NewBuilder()
		b.Update(func(b *source.Batch) { b.Restrictions.TakeOverAll = true })
		s := fill(t, b, strings.Replace(edge, "Name: minato", "Name: "+class, 1))
		if l := s.GatewayAPI.Gateway(model.ObjectName{Namespace: "default", Name: "edge"}).Listeners[0]; l.Valid != valid {
			t.Errorf("class %s: %v", class, l.Conditions)
		}
	}
}

func TestAcceptedNamesListenersThatValidateNoClients(t *testing.T) {
	s := fill(t, source.NewBuilder(), class, secret(t, "cert"), gateway("edge", strings.Replace(https, "HTTPS", "TLS", 1),
		"tls: {frontend: {default: {validation: {caCertificateRefs: [{group: '', kind: ConfigMap, name: ca}]}}}}"))
	got, _ := s.GatewayAPI.Gateway(model.ObjectName{Namespace: "default", Name: "edge"}).Conditions.Get(model.Accepted)
	if !strings.Contains(got.Message, "without effect: tls.frontend for listener https") {
		t.Error(got)
	}
}

func TestLimitsOfOtherImplementationsAreReportedAndServed(t *testing.T) {
	const (
		envoy   = "gateway.envoyproxy.io/v1alpha1"
		toRoute = "targetRefs: [{kind: HTTPRoute, name: r}], "
		toEdge  = "targetRefs: [{kind: Gateway, name: edge}], "
	)
	for _, c := range []struct{ apiVersion, kind, spec, onRoute, onGateway string }{
		{envoy, "BackendTrafficPolicy", toRoute + "rateLimit: {local: {}}", "(rateLimit)", ""},
		{envoy, "BackendTrafficPolicy", toEdge + "requestBuffer: {limit: 1Mi}", "", "(requestBuffer)"},
		{envoy, "BackendTrafficPolicy", "targetSelectors: [{kind: HTTPRoute}], rateLimit: {}", "(rateLimit)", ""},
		{envoy, "BackendTrafficPolicy", toRoute + "loadBalancer: {type: Random}", "", ""},
		{envoy, "ClientTrafficPolicy", toEdge + "connection: {connectionLimit: {value: 9}}", "", "(connection.connectionLimit)"},
		{"gateway.kgateway.dev/v1alpha1", "TrafficPolicy", toRoute + "buffer: {disable: {}}", "", ""},
		{"gateway.nginx.org/v1alpha1", "ClientSettingsPolicy", toRoute + "body: {maxSize: 1m}", "(body.maxSize)", ""},
	} {
		s := fill(t, source.NewBuilder(), class, service("web", "{port: 80}"), gateway("edge", http),
			annotated("HTTPRoute", ""), vendors(c.apiVersion, c.kind, "p", c.spec))
		if closed := closedParts(s); closed != "" {
			t.Errorf("%s: %s is closed", c.spec, closed)
		}

		verify := func(meta model.ObjectMeta, conditions model.Conditions, fields string) {
			want, numFindings := "accepted by minato", 0
			if fields != "" {
				want, numFindings = want+"; without effect: "+c.kind+" default/p "+fields, 1
			}
			got, _ := conditions.Get(model.Accepted)
			if !got.True || got.Message != want || len(meta.IgnoredLimits()) != numFindings {
				t.Errorf("%s: %s has %v and %v, want %q", c.spec, meta.Ref, got, meta.IgnoredLimits(), want)
			}
		}
		r := s.GatewayAPI.Route(model.ObjectRef{Kind: "HTTPRoute", ObjectName: model.ObjectName{Namespace: "default", Name: "r"}})
		verify(r.ObjectMeta, r.Parents[0].Conditions, c.onRoute)
		g := s.GatewayAPI.Gateway(model.ObjectName{Namespace: "default", Name: "edge"})
		verify(g.ObjectMeta, g.Conditions, c.onGateway)
	}
}
