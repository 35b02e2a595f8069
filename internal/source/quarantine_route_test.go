package source_test

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/gateway"
	"minato/test/kit/filesource"
)

const protectionFilter = "{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: p}}"

const gatewayClassManifest = `{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: c},
  spec: {controllerName: minato.io/gateway}}`

const gatewayManifest = `{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g},
  spec: {gatewayClassName: c, listeners: [{name: l, port: 80, protocol: HTTP}]}}`

func routeWithFilters(filters string) string {
	return `{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {namespace: default, name: r},
  spec: {parentRefs: [{name: g}], rules: [{filters: [` + filters + `], backendRefs: [{name: web, port: 80}]}]}}`
}

// populateRoute gives b a Gateway, a route with these filters, and the ConfigMap and Secret for protectionFilter.
func populateRoute(t *testing.T, b *source.Builder, filters string) {
	t.Helper()
	var objects filesource.Objects
	err := objects.Parse("cluster", []byte(routeWithFilters(filters)+"\n---\n"+gatewayClassManifest+"\n---\n"+gatewayManifest+`
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: p}, data: {auth-type: basic, auth-secret: users}}
---
{apiVersion: v1, kind: Secret, metadata: {name: users}, stringData: {auth: "a:{PLAIN}b"}}`))
	if err != nil {
		t.Fatal(err)
	}
	objects.Populate(b)
}

// routeState says how the route of populateRoute is served.
func routeState(s *model.Snapshot) string {
	route := s.GatewayAPI.Route(model.ObjectRef{Kind: model.KindHTTPRoute,
		ObjectName: model.ObjectName{Namespace: "default", Name: "r"}})
	switch {
	case route == nil || len(route.Parents[0].Attachments) == 0 || len(route.Rules[0].Matches) == 0:
		return "absent"
	case route.Rules[0].Problem != "":
		return "closed"
	case route.Rules[0].Policy.RestrictsAccess():
		return "protected"
	}
	return "open"
}

func TestAQuarantinedObjectNeverOpensARoute(t *testing.T) {
	unreadRoute := func(filters string) func(*source.Builder) {
		u := parseUnstructured(t, routeWithFilters(filters))
		return func(b *source.Builder) {
			conversion := source.Convert(u, panics[*unstructured.Unstructured, *gateway.Object])
			b.Update(func(b *source.Batch) { source.Store(b, b.GatewayAPI[model.KindHTTPRoute], conversion) })
		}
	}
	unreadConfigMap := func(b *source.Builder) {
		configMap := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "p"}}
		conversion := source.Convert(configMap, panics[*corev1.ConfigMap, *source.GatewayConfigMap])
		b.Update(func(b *source.Batch) { source.Store(b, &b.GatewayConfigMaps, conversion) })
	}
	unreadSecret := func(b *source.Builder) {
		secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "users"}}
		conversion := source.Convert(secret, panics[*corev1.Secret, *source.PasswordSecret])
		b.Update(func(b *source.Batch) { source.Store(b, &b.PasswordSecrets, conversion) })
	}
	unreadPolicy := func(kind string) func(*source.Builder) {
		u := parseUnstructured(t, "{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: "+kind+
			", metadata: {namespace: default, name: p}}")
		return func(b *source.Builder) {
			conversion := source.Convert(u, panics[*unstructured.Unstructured, *gateway.Object])
			b.Update(func(b *source.Batch) { source.Store(b, b.GatewayAPI[kind], conversion) })
		}
	}
	unplanned := func(state string) func(*source.Builder) {
		return func(b *source.Builder) {
			b.QuarantinePanickingObjects(nil, failing(func(s *model.Snapshot) bool { return routeState(s) == state }))
		}
	}

	for _, c := range []struct {
		name, filters string
		quarantine    func(*source.Builder)
		object, want  string
	}{
		{"read, a new filter", "", unreadRoute(protectionFilter), "HTTPRoute default/r", "closed"},
		{"read, never protected", "", unreadRoute(""), "HTTPRoute default/r", "open"},
		{"read, the ConfigMap", protectionFilter, unreadConfigMap, "ConfigMap default/p", "closed"},
		{"read, the Secret", protectionFilter, unreadSecret, "Secret default/users", "closed"},
		{"read, a policy", "", unreadPolicy("SecurityPolicy"), "SecurityPolicy default/p", "closed"},
		{"read, a limit", "", unreadPolicy("BackendTrafficPolicy"), "BackendTrafficPolicy default/p", "open"},
		{"plan, protected", protectionFilter, unplanned("protected"), "HTTPRoute default/r", "closed"},
		{"plan, never protected", "", unplanned("open"), "HTTPRoute default/r", "absent"},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := source.NewBuilder()
			populateRoute(t, b, c.filters)
			c.quarantine(b)

			wantAside(t, b.Current(), c.object)
			if got := routeState(b.Current()); got != c.want {
				t.Errorf("the route is %s, want %s", got, c.want)
			}
		})
	}
}

func TestAQuarantinedGatewayNeverLacksANewLogin(t *testing.T) {
	const login = "protocol: HTTP, filters: {requests: [{type: ExternalAuth}]}"
	withLogin := strings.Replace(gatewayManifest, "protocol: HTTP", login, 1)
	waiving := strings.Replace(gatewayManifest, "{name: g}",
		"{name: g, annotations: {"+model.ServeUnprotectedAnnotation+": 'true'}}", 1)

	for _, c := range []struct {
		name, last, unread string
		serves             bool
	}{
		{"no login", gatewayManifest, gatewayManifest, true},
		{"a new login", gatewayManifest, withLogin, false},
		{"a new login that cannot be waived", waiving, withLogin, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := source.NewBuilder()
			populateRoute(t, b, "")
			store := func(manifest string, convert func(*unstructured.Unstructured) (*gateway.Object, bool)) {
				u := parseUnstructured(t, manifest)
				u.SetNamespace("default")
				conversion := source.Convert(u, convert)
				b.Update(func(b *source.Batch) { source.Store(b, b.GatewayAPI[model.KindGateway], conversion) })
			}
			store(c.last, func(u *unstructured.Unstructured) (*gateway.Object, bool) {
				object, err := source.ConvertGatewayObject(u)
				return object, err == nil
			})
			store(c.unread, panics)

			wantAside(t, b.Current(), "Gateway default/g")
			g := b.Current().GatewayAPI.Gateway(model.ObjectName{Namespace: "default", Name: "g"})
			if got := g.Listeners[0].Valid; got != c.serves {
				t.Errorf("the listener serves: %t, want %t", got, c.serves)
			}
		})
	}
}
