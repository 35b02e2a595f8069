package show_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"minato/internal/inspect/show"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/source"
	"minato/test/kit/filesource"
)

const gatewayObjects = `
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {clusterIP: 10.96.0.10, ports: [{port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: minato},
  spec: {controllerName: minato.io/gateway}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: minato,
  listeners: [{name: http, port: 80, protocol: HTTP, filters: {requests: [{type: ExternalAuth, externalAuth: {protocol: HTTP,
    backendRef: {name: web, port: 80}, http: {allowedResponseHeaders: [X-User]}}}]}}, {name: odd, port: 81, protocol: SMTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: shop}, spec: {parentRefs: [{name: edge}],
  hostnames: [shop.example], rules: [{backendRefs: [{name: web, port: 80, weight: 3}, {name: lost, port: 80}]},
  {matches: [{path: {value: /old}, method: GET}],
    filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]}]}}
`

func TestRoutesOfGateways(t *testing.T) {
	var objects filesource.Objects
	if err := objects.Parse("objects", []byte(gatewayObjects)); err != nil {
		t.Fatal(err)
	}
	b := source.NewBuilder()
	objects.Populate(b)
	s := b.Current().ForNode(&model.Node{Name: "node1"})
	view := func(only model.ServiceName) (text, rows string) {
		v, err := show.NewView("routes", show.World{Snapshot: s, RoutePlan: route.New(s)}, only)
		if err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		_ = v.WriteText(&out)                                     // a Builder takes everything
		encoded, _ := json.Marshal(v.Rows.(show.Routes).Gateways) // it has only strings and numbers
		return out.String(), string(encoded)
	}
	all, _ := view(model.ServiceName{})
	web, rows := view(name("web"))
	_, none := view(name("other"))
	want := []string{`gateway default/edge class=minato
  listener http (HTTP, port 80)
    on listener http: let in only the requests that default/web:80 allows with the header X-User
    host shop.example
      prefix /old with method=GET -> redirect 302 (HTTPRoute default/shop, rules[1]); ` +
		`redirect (302), changing the scheme to https
      prefix / -> 75% default/web:80, 25% default/lost:80 (HTTPRoute default/shop, rules[0])
  listener odd (SMTP, port 81) is invalid: protocol SMTP is not supported; choose HTTP, HTTPS, TLS, TCP or UDP
pool default/web:80 reject
problem HTTPRoute default/shop at Gateway default/edge: ResolvedRefs=False (BackendNotFound): ` +
		`there is no Service default/lost
`, `GATEWAY        LISTENER   HOST           MATCH      TO                                        ROUTE
default/edge   http       shop.example   prefix /   75% default/web:80, 25% default/lost:80   HTTPRoute default/shop
filter of default/edge on listener http: let in only the requests that default/web:80 allows with the header X-User
`, `[{"gateway":"default/edge","class":"minato","listeners":[{"name":"http","port":80,"protocol":"HTTP",` +
		`"filters":["on listener http: let in only the requests that default/web:80 allows with the header X-User"],"rules":[` +
		`{"host":"shop.example","match":"prefix /","kind":"HTTPRoute","route":"default/shop","rule":0,"backends":[` +
		`{"service":"default/web","port":80,"weight":3},` +
		`{"service":"default/lost","port":80,"weight":1,"problem":"there is no Service default/lost"}]}]}]}]`, "null"}
	if d := cmp.Diff(want, []string{all, web, rows, none}); d != "" {
		t.Errorf("(-want +got):\n%s", d)
	}
}

func TestRoutesShowTheirProtection(t *testing.T) {
	const protection = `---
{apiVersion: v1, kind: ConfigMap, metadata: {name: office}, data: {allowlist-source-range: 10.0.0.0/8, limit-rps: "5"}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: admin}, spec: {parentRefs: [{name: edge}],
  rules: [{filters: [{type: ExtensionRef, extensionRef: {group: "", kind: ConfigMap, name: office}}],
    backendRefs: [{name: web, port: 80}]}]}}
`
	var objects filesource.Objects
	if err := objects.Parse("objects", []byte(gatewayObjects+protection)); err != nil {
		t.Fatal(err)
	}
	b := source.NewBuilder()
	objects.Populate(b)
	s := b.Current().ForNode(&model.Node{Name: "node1"})

	for only, want := range map[model.ServiceName]string{
		{}:          "protect with ConfigMap office: allow=10.0.0.0/8 limit=5/s",
		name("web"): "default/web:80 (protected by ConfigMap office)",
	} {
		v, err := show.NewView("routes", show.World{Snapshot: s, RoutePlan: route.New(s)}, only)
		if err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		if err := v.WriteText(&out); err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("want %q, got %v and\n%s", want, err, out.String())
		}
	}
}
