package gateway_test

import (
	"fmt"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route/gateway"
	"minato/internal/route/table"
	"minato/internal/source"
	"minato/test/kit/filesource"
)

const edge = `{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: minato},
  spec: {controllerName: minato.io/gateway}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: minato,
  listeners: [{name: any, port: 80, protocol: HTTP}, {name: own, port: 80, protocol: HTTP, hostname: own.test}]}}`

// route returns a route with one match at the listener any.
func route(kind, name string, year int, hostnames, match string) string {
	return fmt.Sprintf(`{apiVersion: gateway.networking.k8s.io/v1, kind: %s,
  metadata: {name: %s, creationTimestamp: "%d-01-01T00:00:00Z"},
  spec: {parentRefs: [{name: edge, sectionName: any}], hostnames: [%s], rules: [{matches: [{%s}]}]}}`,
		kind, name, year, hostnames, match)
}

// winner adds the routes one by one, and returns the one that gets a request with every header and argument set to 1.
func winner(t *testing.T, host string, routes ...string) string {
	b, c := source.NewBuilder(), gateway.New()
	for i := range routes {
		var o filesource.Objects
		if err := o.Parse("test", []byte(edge+"\n---\n"+strings.Join(routes[:i+1], "\n---\n"))); err != nil {
			t.Fatal(err)
		}
		o.Populate(b)
		c, _ = c.Next(&b.Current().GatewayAPI)
	}
	found := c.Port(model.ObjectName{Namespace: "default", Name: "edge"}, 80).Lookup(
		table.Request{Host: host, Path: table.Path{Normalized: "/shop/cart"}}, func(name string) string {
			if plain := table.DefaultVariables(name); plain != "" {
				return plain
			}
			return "1"
		})
	if found.Rule == nil {
		return "nobody"
	}
	return found.Rule.Source.Name
}

func TestEachMatchComesBeforeThoseBelowIt(t *testing.T) {
	const a, b, shop = "{name: a, value: '1'}", "{name: b, value: '1'}", "path: {value: /shop}"
	for kind, order := range map[string][][2]string{
		"HTTPRoute": {
			{"x.a.test", ""},
			{"'*.a.test'", ""},
			{"'*.test'", ""},
			{"", "path: {type: Exact, value: /shop/cart}"},
			{"", "path: {type: RegularExpression, value: '/.*t'}"},
			{"", "path: {value: /shop/cart/}"},
			{"", shop + ", method: GET"},
			{"", shop + ", headers: [" + a + "," + b + "]"},
			{"", shop + ", headers: [" + a + "], queryParams: [" + a + "]"},
			{"", shop + ", headers: [" + a + "," + a + "]"}, // the second one does not count
			{"", shop + ", queryParams: [" + a + "," + b + "]"},
			{"", shop},
			{"", "method: GET"},
		},
		"GRPCRoute": {
			{"", "method: {service: shop, method: cart}"},
			{"", "method: {service: shop}, headers: [" + a + "]"},
			{"", "method: {service: shop}"},
			{"", "method: {type: RegularExpression, service: ^s.+}, headers: []"},
			{"", "method: {method: cart}"},
			{"", "headers: [" + a + "]"},
			{"", ""},
		},
	} {
		for i := range len(order) - 1 {
			better, worse := route(kind, "young", 2022, order[i][0], order[i][1]),
				route(kind, "old", 2020, order[i+1][0], order[i+1][1])
			if strings.Contains(order[i+1][1], "^s.+") { // as long as the name before it, so the age decides
				better = route(kind, "young", 2019, "", order[i][1])
			}
			if winner(t, "x.a.test", worse) != "old" || winner(t, "x.a.test", better, worse) != "young" ||
				winner(t, "x.a.test", worse, better) != "young" {
				t.Errorf("%s: %q does not come before %q, or that one does not match", kind, order[i], order[i+1])
			}
		}
	}
}

func TestWhoGetsARequest(t *testing.T) {
	plain := func(name string, year int) string { return route("HTTPRoute", name, year, "", "") }
	for _, c := range []struct {
		name, host string
		routes     []string
		want       string
	}{
		{"the oldest route", "a.test", []string{plain("a", 2022), plain("z", 2020), plain("b", 2021)}, "z"},
		{"then the name", "a.test", []string{plain("b", 2020), plain("a", 2020), plain("c", 2020)}, "a"},
		{"a host without a matching rule falls through", "a.test",
			[]string{route("HTTPRoute", "own", 2020, "a.test", "path: {value: /sho}"), plain("any", 2020)}, "any"},
		{"a listener does not", "own.test", []string{plain("any", 2020)}, "nobody"},
		{"an expression must match the whole path", "a.test",
			[]string{route("HTTPRoute", "a", 2020, "", "path: {type: RegularExpression, value: /shop}")}, "nobody"},
	} {
		if got := winner(t, c.host, c.routes...); got != c.want {
			t.Errorf("%s: %s gets the request, want %s", c.name, got, c.want)
		}
	}
}
