//go:build linux

package dashboard

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

const gatewayObjects = `---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
  spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: shop}, spec: {parentRefs: [{name: edge}],
  hostnames: [shop.example.com],
  rules: [{matches: [{path: {value: /old}}],
      filters: [{type: RequestRedirect, requestRedirect: {scheme: https, hostname: new.example.com}}]}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: stray},
  spec: {parentRefs: [{name: edge, sectionName: web}], hostnames: [stray.example.com]}}
`

// explain and the dashboard say what a real Gateway does, through the control socket and through the API.
func TestAGatewayIsExplainedAndShown(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{})
	if r := w.Shell("/", "kubectl apply -f - <<'END'\n"+gatewayObjects+"END"); r.Err != nil {
		t.Fatal(r.Output())
	}
	w.Kubectl(t, "wait", "--for=condition=Programmed", "--timeout=2m", "gateway/edge")
	own, api := []string{"--name", w.Name, "--state-dir", w.StateDir}, []string{"--kubeconfig", w.Kubeconfig()}
	for _, target := range [][]string{own, api} {
		for _, c := range []struct {
			args string
			code int
			want string
		}{
			{"gateway/edge=http://shop.example.com/old/a --from lan", 0, "to https://new.example.com/old/a with status 302"},
			{"httproute/shop --from lan --probe", 0, "302"},
			{"gateway/edge=http://shop.example.com/new --from lan --probe", 3, "no rule for host shop.example.com"},
			{"gateway/edge=http://stray.example.com --from lan", 3, "HTTPRoute default/stray: no listener fits"},
			{"--all", 3, "1 Gateway and 2 routes in namespace default: 1 broken, 0 warnings"},
		} {
			poll.OK(t, func() error {
				r := w.OnLAN(slices.Concat([]string{w.Minato, "explain", "-v"}, strings.Fields(c.args), target)...)
				probed := strings.Contains(r.Stdout, "http GET ") && !strings.Contains(r.Stdout, "differs")
				if r.Code() != c.code || !strings.Contains(r.Stdout, c.want) || probed != strings.HasSuffix(c.args, "probe") {
					return fmt.Errorf("%s %s: exit code %d\n%s", c.args, target, r.Code(), r.Output())
				}
				t.Log(r.Stdout)
				return nil
			})
		}
		p, _ := browse(t, w, target...)
		p.press("edge/Gateway default/edge>HTTPRoute default/shop")
		p.has(`#way [data-role=route]`, "HTTPRoute default/shop")
		p.is(".box[data-outcome=fails] strong", "stray")
		p.Key(t, "Escape")
		p.way()
		p.show("lists")
		p.is("#problems [data-outcome=fails] .subject", "HTTPRoute default/stray")
		p.press("ingress/HTTPRoute/default/shop/0")
		p.has(`#way [data-role=Gateway]`, "default/edge")
		p.has(`#way [data-role=route]`, "HTTPRoute default/shop")
		p.fits("gateway")
	}
}
