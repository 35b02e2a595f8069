package gateway_test

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"minato/internal/model"
	"minato/internal/source"
)

func vendors(apiVersion, kind, name, spec string) string {
	return fmt.Sprintf("{apiVersion: %s, kind: %s, %s, spec: {%s}}", apiVersion, kind, metadata(name), spec)
}

func withMetadata(document, fields string) string {
	return strings.Replace(document, "metadata: {", "metadata: {"+fields+", ", 1)
}

// closedParts lists the listeners and the rules that serve nothing.
func closedParts(s *model.Snapshot) string {
	var all []string
	for g := range s.GatewayAPI.Gateways.Values() {
		for _, l := range g.AllListeners() {
			if !l.Valid {
				all = append(all, l.Ref.Name)
			}
		}
	}
	for r := range s.GatewayAPI.Routes.Values() {
		for _, rule := range r.Rules {
			if rule.Problem != "" || rule.Backends[0].Problem != nil {
				all = append(all, rule.Name)
			}
		}
	}
	return strings.Join(all, " ")
}

func TestWhatMinatoCannotProtectIsClosed(t *testing.T) {
	edge := gateway("edge", http+", {name: second, port: 81, protocol: HTTP}", anySets)
	route := withMetadata(object("HTTPRoute", "r", onEdge+", rules: [{name: admin, "+toWeb+"}, {name: shop, "+toWeb+"}]"),
		"labels: {login: sso}")
	base := docs(class, service("web", "{port: 80}"), edge, route,
		object("ListenerSet", "s", "parentRef: {name: edge}, listeners: [{name: set, port: 82, protocol: HTTP}]"))
	envoy := func(name, spec string) string {
		return vendors("gateway.envoyproxy.io/v1alpha1", "SecurityPolicy", name, spec)
	}
	istio := func(spec string) string { return vendors("security.istio.io/v1", "AuthorizationPolicy", "p", spec) }
	kgateway := func(spec string) string { return vendors("gateway.kgateway.dev/v1alpha1", "TrafficPolicy", "p", spec) }
	const (
		login, toRoute   = "oidc: {}, ", "targetRefs: [{kind: HTTPRoute, name: r}]"
		everywhere       = "targetSelectors: [{kind: HTTPRoute, namespaces: {from: All}}]"
		anyway           = "annotations: {minato.io/serve-unprotected: 'true'}"
		rules, listeners = "admin shop", "http second set"
		ranges           = "service.beta.kubernetes.io/load-balancer-source-ranges"
		shortRanges      = "service.kubernetes.io/load-balancer-source-ranges: 10.0.0.0/8"
	)
	misspelt := withMetadata(edge, "annotations: {"+shortRanges+"}")
	for name, c := range map[string]struct {
		documents []string
		want      string
	}{
		"a route": {docs(envoy("p", login+toRoute)), rules},
		"a rule": {docs(envoy("p", login+"targetRef: {kind: HTTPRoute, name: r, sectionName: admin}")),
			"admin"},
		"a Gateway": {docs(envoy("p", login+"targetRef: {kind: Gateway, name: edge}")), listeners},
		"a listener": {docs(envoy("p",
			login+"targetRef: {kind: Gateway, name: edge, sectionName: second}")), "second"},
		"a ListenerSet": {docs(envoy("p", login+"targetRef: {kind: ListenerSet, name: s}")), "set"},
		"labels": {docs(envoy("p",
			login+"targetSelectors: [{kind: HTTPRoute, matchLabels: {login: sso}}]")), rules},
		"other labels":           {docs(envoy("p", login+"targetSelectors: [{kind: HTTPRoute, matchLabels: {a: b}}]")), ""},
		"unreadable":             {docs(envoy("p", login+"targetRefs: r")), listeners + " " + rules},
		"only CORS":              {docs(envoy("p", "cors: {}, authorization: {defaultAction: Allow}, "+toRoute)), ""},
		"the owner does without": {docs(envoy("p", login+toRoute), withMetadata(route, anyway)), ""},
		"another owner cannot":   {docs(istio(""), withMetadata(route, anyway)), listeners},
		"another namespace": {docs(envoy("b/p", login+toRoute+", "+everywhere+
			", targetRef: {kind: Gateway, name: edge, namespace: default}")), ""},
		"with a grant": {docs(envoy("b/p", login+everywhere), object("ReferenceGrant", "g", "from: [{group: "+
			"gateway.envoyproxy.io, kind: SecurityPolicy, namespace: b}], to: [{group: "+model.GatewayGroup+
			", kind: HTTPRoute}]")), rules},
		"the pods of a Gateway": {docs(istio("selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: edge}}")),
			listeners},
		"their canonical name": {docs(istio("selector: {matchLabels: {service.istio.io/canonical-name: edge-istio}}")),
			listeners},
		"a canonical name of its own": {docs(withMetadata(edge, "labels: {service.istio.io/canonical-name: web}"),
			istio("selector: {matchLabels: {service.istio.io/canonical-name: web}}")), listeners},
		"another canonical name": {docs(istio("selector: {matchLabels: {service.istio.io/canonical-name: web}}")), ""},
		"other pods":             {docs(istio("selector: {matchLabels: {app: web}}")), ""},
		"an audit":               {docs(istio("action: AUDIT")), ""},
		"a dry run":              {docs(withMetadata(istio(""), "annotations: {istio.io/dry-run: 'true'}")), ""},
		"the former class": {docs(istio("selector: {matchLabels: {gateway.networking.k8s.io/gateway-class-name: istio}}")),
			listeners},
		"waypoints": {docs(istio("selector: {matchLabels: {gateway.networking.k8s.io/gateway-class-name: istio-waypoint}}")),
			""},
		"an XListenerSet":   {docs(envoy("p", login+"targetRef: {kind: XListenerSet, name: s}")), "set"},
		"selected Services": {docs(envoy("p", login+"targetSelectors: [{kind: Service, matchLabels: {a: b}}]")), rules},
		"a Service of Kong": {docs(withMetadata(service("web", "{port: 80}"), "annotations: {konghq.com/plugins: a}")),
			rules},
		"code of Envoy Gateway": {docs(vendors("gateway.envoyproxy.io/v1alpha1", "EnvoyExtensionPolicy", "p",
			"wasm: [{name: login}], "+toRoute)), rules},
		"kgateway":   {docs(kgateway("extAuth: {extensionRef: {name: e}}, " + toRoute)), rules},
		"turned off": {docs(kgateway("extAuth: {disable: {}}, " + toRoute)), ""},
		"a Service": {docs(vendors("networking.gke.io/v1", "GCPBackendPolicy", "p",
			"default: {iap: {enabled: true}}, targetRef: {kind: Service, name: web}")), rules},
		"auth-url": {docs(withMetadata(route, "annotations: {nginx.ingress.kubernetes.io/auth-url: 'http://a'}")), rules},
		"ranges": {docs(withMetadata(edge, "annotations: {nginx.ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8}")),
			listeners},
		"invalid ranges": {docs(withMetadata(edge,
			"annotations: {service.beta.kubernetes.io/load-balancer-source-ranges: x}")),
			listeners},
		"ranges without .beta": {docs(misspelt), listeners},
		"both spellings": {docs(withMetadata(edge,
			"annotations: {"+shortRanges+", "+ranges+": 10.0.0.0/8}")), ""},
		"a harmless annotation": {docs(withMetadata(route, "annotations: {cert-manager.io/issuer: a}")), ""},
	} {
		b := source.NewBuilder()
		before := textOf(fill(t, b, base...))
		var s *model.Snapshot
		for n := range c.documents { // one by one, so that each change must find what depends on it
			s = fill(t, b, slices.Concat(base, c.documents[:n+1])...)
		}
		if got := closedParts(s); got != c.want {
			t.Errorf("%s: closed are %q, want %q", name, got, c.want)
		}
		if after := textOf(fill(t, b, base...)); after != before {
			t.Errorf("%s has left\n%s", name, after)
		}
	}
	check(t, base, []example{{"the status names the policy", docs(envoy("p", login+toRoute)),
		docs("Accepted=False(UnsupportedValue)", "cannot enforce SecurityPolicy default/p (oidc)")}})
	g := fill(t, source.NewBuilder(), class, misspelt).GatewayAPI.
		Gateway(model.ObjectName{Namespace: "default", Name: "edge"})
	if got := g.Conditions[0]; got.True || !strings.Contains(got.Message, "(write "+ranges+")") {
		t.Errorf("the condition for misspelt ranges is %+v", got)
	}
}

func TestFieldsOfANewerAPIThatRestrictClose(t *testing.T) {
	const filters = ", filters: {requests: [{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: a}}]}"
	edge := func(ofSecond, routability string) string {
		return gateway("edge", http+", {name: second, port: 81, protocol: HTTP"+ofSecond+"}", anySets,
			"addresses: [{"+routability+"}]")
	}
	set := func(more string) string {
		return object("ListenerSet", "s",
			"parentRef: {name: edge}, listeners: [{name: set, port: 82, protocol: HTTP"+more+"}]")
	}
	for document, want := range map[string]string{
		edge(filters, ""):                          "second",
		edge(", filters: {connections: [{}]}", ""): "second",
		edge(", filters: {requests: [{type: ExternalAuth, externalAuth: {protocol: HTTP}}]}", ""): "second",
		set(filters):                                          "set",
		edge("", "routability: Cluster"):                      "http second set",
		edge("", "routability: example.com/vpc"):              "http second set",
		edge(", filters: {}, colour: red", "routability: ''"): "",

		withMetadata(edge(filters, "routability: Cluster"), "annotations: {minato.io/serve-unprotected: 'true'}"): "",
	} {
		b, newer := source.NewBuilder(), new(unstructured.Unstructured)
		fill(t, b, class, edge("", ""), set(""))
		if err := yaml.Unmarshal([]byte(document), newer); err != nil {
			t.Fatal(err)
		}
		b.Update(func(b *source.Batch) { // as from a watch, because files may not have unknown fields
			for _, in := range source.Inputs(source.AllComponents, b.Restrictions, b.LoadBalancing) {
				if in.Name == newer.GetKind() {
					in.StoreAll(b, []source.Converted{in.Convert(newer)})
				}
			}
		})
		if got := closedParts(b.Current()); got != want {
			t.Errorf("%s: closed are %q, want %q", document, got, want)
		}
	}
}

func TestTheManifestsLetProxiesReadAllPolicies(t *testing.T) {
	rights, err := os.ReadFile("../../../deploy/gateway.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, k := range model.ThirdPartyKinds() {
		if !regexp.MustCompile(`\[` + k.Group + `], resources: .*\b` + k.Resource + `\b.*\[list, watch]`).Match(rights) {
			t.Errorf("there is no rule for %s.%s", k.Resource, k.Group)
		}
	}
}
