package dashboard

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/trace"
	"minato/internal/model"
	"minato/internal/source"
	"minato/test/kit/filesource"
)

const gatewayObjects = `
{apiVersion: v1, kind: Node, metadata: {name: node1}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {clusterIP: 10.96.0.10, ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{port: 80}],
  metadata: {name: web, labels: {kubernetes.io/service-name: web}}, endpoints: [{addresses: [10.244.1.2]}]}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: minato},
  spec: {controllerName: minato.io/gateway}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
  spec: {gatewayClassName: minato, listeners: [{name: http, port: 8080, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: shop}, spec: {parentRefs: [{name: edge}],
  hostnames: ["*.example"], rules: [{matches: [{path: {value: /cart}}], backendRefs: [{name: web, port: 80}]}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: stray}, spec: {parentRefs: [{name: none}]}}
`

func TestGatewaysAndRoutesAreListedAndDrawn(t *testing.T) {
	var objects filesource.Objects
	if err := objects.Parse("objects", []byte(gatewayObjects)); err != nil {
		t.Fatal(err)
	}
	b := source.NewBuilder()
	objects.Populate(b)
	s := b.Current()
	stray := model.ObjectRef{Kind: model.KindHTTPRoute, ObjectName: model.ObjectName{Namespace: "default", Name: "stray"}}
	listed := func(text string) (lines []string) {
		var state State
		addIngresses(&state, s, findings{otherKinds: map[model.ObjectRef]Health{stray: {Broken: true, Rank: 1}}},
			filter{text: text})
		for _, i := range state.Ingresses {
			r, err := trace.Explain(explain.World{Snapshot: s, FromManifests: true},
				explain.Query{To: i.Routes[0].URL, From: "lan"})
			if err != nil {
				t.Fatal(err)
			}
			lines = append(lines, fmt.Sprint(i.Kind, " ", i.Broken, " ", i.Routes), strings.Join(sketch(buildPath(r, s)), " "))
		}
		return lines
	}
	want := []string{
		"HTTPRoute true [{*/ no backend httproute/default/stray}]",
		"source: [the LAN] end: [!refused]",
		"Gateway false [{http (HTTP, port 8080) 1 route gateway/default/edge:http}]",
		"source: [the LAN] Gateway: [default/edge] route: [HTTPRoute default/shop] backend: [10.244.1.2:80]",
		"HTTPRoute false [{*.example/cart default/web:80 gateway/default/edge=http://any.example:8080/cart}]",
		"source: [the LAN] Gateway: [default/edge] route: [HTTPRoute default/shop] backend: [10.244.1.2:80]",
	}
	if d := cmp.Diff(want, listed("")); d != "" {
		t.Errorf("(-want +got):\n%s", d)
	}
	if d := cmp.Diff(want[4:], listed("default/web")); d != "" {
		t.Errorf("the routes to a Service (-want +got):\n%s", d)
	}
}
