package gateway_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/source"
)

func extension(configMap string) string {
	return "{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: " + configMap + "}}"
}

func protectedRoute(kind, name string, filters ...string) string {
	return object(kind, name, onEdge+", rules: [{filters: ["+strings.Join(filters, ",")+"], "+toWeb+"}]")
}

func protection(name, data string) string { return core("ConfigMap", name, "data: {"+data+"}") }

func passwords(name, htpasswd string) string {
	return core("Secret", name, fmt.Sprintf("stringData: {auth: %q}", htpasswd))
}

func routeIn(s *model.Snapshot, kind string) *model.Route {
	return s.GatewayAPI.Route(model.ObjectRef{Kind: kind, ObjectName: model.ObjectName{Namespace: "default", Name: "r"}})
}

const basicAuth = "auth-type: basic, auth-secret: users"

func TestAConfigMapProtectsARule(t *testing.T) {
	const external = "{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: web, port: 80}}}"
	const everything = basicAuth + ", auth-realm: staff, auth-secret-type: auth-file, satisfy: any, " +
		"allowlist-source-range: 10.0.0.0/8, denylist-source-range: 10.0.0.1, proxy-body-size: 1k, limit-rps: '1', " +
		"limit-rpm: '2', limit-connections: '3', limit-burst-multiplier: '4', limit-allowlist: 10.0.0.2"
	const all = "rule 0 protected by p: allow=10.0.0.0/8 deny=10.0.0.1/32 auth=basic satisfy=any limit=1/s limit=2/min " +
		"connections=3 maxBody=1024\n"
	allowlist := protection("p", "whitelist-source-range: 10.0.0.0/8")
	both := []string{"rule 0 protected by p: allow=10.0.0.0/8 auth=external\n"}

	check(t, []string{gateway("edge", http), service("web", "{port: 80}"), passwords("users", "a:{PLAIN}b")}, []example{
		{"an HTTPRoute", []string{protection("p", everything), protectedRoute("HTTPRoute", "r", extension("p"))},
			[]string{all}},
		{"a GRPCRoute", []string{protection("p", everything), protectedRoute("GRPCRoute", "r", extension("p"))},
			[]string{all}},
		{"a limit that is turned off", []string{protection("p", "limit-rps: '0', limit-burst-multiplier: '2', "+
			"proxy-body-size: 1k"), protectedRoute("HTTPRoute", "r", extension("p"))}, []string{"p: maxBody=1024\n"}},
		{"values from block scalars", []string{protection("p", `auth-type: "basic\n", auth-secret: "users\r\n", `+
			`satisfy: "any\n", allowlist-source-range: "10.0.0.0/8,\n  ::1\n"`), protectedRoute("HTTPRoute", "r", extension("p"))},
			[]string{"p: allow=10.0.0.0/8,::1/128 auth=basic satisfy=any\n"}},
		{"before ExternalAuth", []string{allowlist, protectedRoute("HTTPRoute", "r", extension("p"), external)}, both},
		{"after ExternalAuth", []string{allowlist, protectedRoute("HTTPRoute", "r", external, extension("p"))}, both},
		{"only limits beside ExternalAuth", []string{protection("p", "limit-rps: '1', limit-whitelist: 10.0.0.2"),
			protectedRoute("HTTPRoute", "r", external, extension("p"))}, []string{"p: auth=external limit=1/s\n"}},
	})
}

func TestAMistakeClosesTheRuleAndIsNamed(t *testing.T) {
	valid := protection("p", "limit-rps: '1'")
	withData := func(data string) []string { return []string{protection("p", data)} }
	for _, c := range []struct {
		want      string
		documents []string
		rule      string // the default has the filter for the ConfigMap p
	}{
		{want: "ConfigMap default/p cannot be used: there is no such ConfigMap"},
		{want: "there is no such ConfigMap", documents: []string{protection("other/p", "limit-rps: '1'")}},
		{want: "it has no keys", documents: withData("")},
		{want: "key x is in binaryData", documents: []string{core("ConfigMap", "p", "binaryData: {x: eA==}")}},
		{want: "key allowlist is unknown", documents: withData("allowlist: 10.0.0.0/8")},
		{want: "key auth-url is unknown", documents: withData("auth-url: 'http://web/'")},
		{want: "key limit-rate is unknown", documents: withData("limit-rate: '1'")},
		{want: "key whitelist-source-range is empty", documents: withData("whitelist-source-range: ''")},
		{want: "key limit-rps is empty", documents: withData("limit-rps: ' '")},
		{want: "key auth-realm needs", documents: withData("auth-realm: staff")},
		{want: "key limit-allowlist needs", documents: withData("limit-allowlist: 10.0.0.0/8")},
		{want: "key limit-whitelist needs", documents: withData("limit-whitelist: 10.0.0.0/8, proxy-body-size: 1m")},
		{want: "key limit-burst-multiplier needs", documents: withData("limit-burst-multiplier: '2'")},
		{want: "it has no key but satisfy", documents: withData("satisfy: any")},
		{want: "key denylist-source-range (", documents: withData("denylist-source-range: 10.0.0.0/33")},
		{want: "no effect beside", documents: withData("allowlist-source-range: '::1', whitelist-source-range: '::2'")},
		{want: `key limit-rps of the ConfigMap is "ten"`, documents: withData("limit-rps: ten")},
		{want: "key limit-rpm", documents: withData("limit-rpm: '-1'")},
		{want: "key limit-allowlist", documents: withData("limit-rps: '1', limit-allowlist: office")},
		{want: "key proxy-body-size", documents: withData("proxy-body-size: 1MiB")},
		{want: "key satisfy", documents: withData("satisfy: some")},
		{want: "key auth-type (", documents: withData("auth-secret: users")},
		{want: "key auth-secret (", documents: withData("auth-type: basic")},
		{want: "key auth-secret-type (", documents: withData(basicAuth + ", auth-secret-type: file")},
		{want: "no Secret can have the name", documents: withData("auth-type: basic, auth-secret: Users")},
		{want: "Secret of another namespace", documents: withData("auth-type: basic, auth-secret: other/users")},
		{want: "Secret default/users, which ConfigMap default/p names, cannot be used: there is no such Secret",
			documents: withData(basicAuth)},
		{want: `it has no key "auth"`, documents: append(withData(basicAuth), core("Secret", "users", "data: {}"))},
		{want: "put the keys of p and q into one", documents: []string{valid, protection("q", "limit-rpm: '1'")},
			rule: "filters: [" + extension("p") + "," + extension("q") + "], " + toWeb},
		{want: "ConfigMap p is not supported in a backendRef", documents: []string{valid},
			rule: "backendRefs: [{name: web, port: 80, filters: [" + extension("p") + "]}]"},
		{want: "no ConfigMap can have the name", rule: "filters: [" + extension("other/p") + "], " + toWeb},
		{want: "does not have the filter ConfigMap.x.test p", documents: []string{valid},
			rule: "filters: [" + strings.Replace(extension("p"), "''", "x.test", 1) + "], " + toWeb},
	} {
		if c.rule == "" {
			c.rule = "filters: [" + extension("p") + "], " + toWeb
		}
		for _, kind := range []string{"HTTPRoute", "GRPCRoute"} {
			s := fill(t, source.NewBuilder(), append(slices.Clip(c.documents), class, gateway("edge", http),
				service("web", "{port: 80}"), passwords("other/users", "a:{PLAIN}b"),
				object(kind, "r", onEdge+", rules: [{"+c.rule+"}]"))...)

			route := routeIn(s, kind)
			namesCause := func(condition model.Condition) bool {
				return !condition.True && strings.Contains(condition.Message, c.want)
			}
			if route.Rules[0].Problem == "" || !slices.ContainsFunc(route.Parents[0].Conditions, namesCause) {
				t.Errorf("%s: want a closed rule and %q, got %q and %v", kind, c.want, route.Rules[0].Problem,
					route.Parents[0].Conditions)
			}
			for _, watched := range []model.OrderedMap[model.ObjectName, bool]{
				s.GatewayAPI.ConfigMaps, s.GatewayAPI.PasswordSecrets,
			} {
				for name := range watched.All() {
					if name.Namespace != "default" || strings.Contains(name.Name, "/") {
						t.Errorf("%s: the route reads %s", c.want, name)
					}
				}
			}
		}
	}
}

func TestAUserWhoCannotLogInIsReported(t *testing.T) {
	s := fill(t, source.NewBuilder(), class, gateway("edge", http), service("web", "{port: 80}"),
		protection("p", basicAuth), passwords("users", "a:{PLAIN}b\nc:secret"),
		protectedRoute("HTTPRoute", "r", extension("p")))

	accepted, _ := routeIn(s, "HTTPRoute").Parents[0].Conditions.Get(model.Accepted)
	if !accepted.True || !strings.Contains(accepted.Message, "line 2") || strings.Contains(accepted.Message, "secret") {
		t.Error(accepted)
	}
}

func TestAChangeOfProtectionRenewsOnlyTheRoutesThatUseIt(t *testing.T) {
	base := []string{protection("p", basicAuth), passwords("users", "a:{PLAIN}b"), protection("q", "limit-rps: '1'"),
		gateway("edge", http), class, service("web", "{port: 80}"), protectedRoute("HTTPRoute", "open"),
		protectedRoute("HTTPRoute", "p", extension("p")), protectedRoute("GRPCRoute", "q", extension("q"))}
	for _, c := range []struct {
		at             int
		document, want string
	}{
		{0, protection("p", basicAuth+", limit-rps: '1'"), "p"},
		{1, passwords("users", "a:{PLAIN}c"), "p"},
		{1, "", "p"},
		{2, protection("q", "limit-rps: '2'"), "q"},
		{5, service("web", "{name: a, port: 80}, {name: b, port: 81}"), ""},
	} {
		got, _ := changedGateways(t, base, c.at, c.document)
		if strings.Join(got, " ") != c.want {
			t.Errorf("%q renews %q, want %q", c.document, got, c.want)
		}
	}
}
