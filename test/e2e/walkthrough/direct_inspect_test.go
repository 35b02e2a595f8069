//go:build linux

package walkthrough

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"minato/test/kit/world"
)

const directObjects = `---
{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: web}, spec: {selector: {matchLabels: {app: web}},
 template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: nginx, imagePullPolicy: Never}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web},
 spec: {type: LoadBalancer, externalTrafficPolicy: Local, selector: {app: web}, ports: [{port: 80}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web},
 spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: minato,
 listeners: [{name: http, port: 80, protocol: HTTP}, {name: tcp, port: 81, protocol: TCP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: web},
 spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: TCPRoute, metadata: {name: web},
 spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}}`

const denyAllIngress = `{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny"},
 "spec": {"podSelector": {}}}`

func TestDirectServerReturnIsOfferedAndShown(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Images: []string{"nginx"}})
	apply := func(objects string) {
		if r := w.Shell("/", "echo '"+objects+"' | kubectl apply -f -"); r.Err != nil {
			t.Fatal(r.Output())
		}
	}
	apply(directObjects)
	w.Kubectl(t, "rollout", "status", "daemonset/web")
	const key, balancerIP = "minato.io/direct-server-return", "{.status.loadBalancer.ingress[0].ip}"
	const shares = `node1 \(3\d%\), node2 \(3\d%\), node3 \(3\d%\)`
	var addr string
	for _, c := range []struct{ object, ip, offer, change string }{
		{"svc/web", balancerIP, "pods .* annotate Service default/web", "annotate %s " + key + "=true"},
		{"svc/minato-ingress -n kube-system", balancerIP, "proxies .* annotate Service", "annotate %s " + key + "=true"},
		{"gateway/edge", "{.status.addresses[0].value}", "proxies .* spec.infrastructure.annotations",
			`patch %s --type=merge -p {"spec":{"infrastructure":{"annotations":{"` + key + `":"true"}}}}`},
	} {
		awaitMatches(t, w, "kubectl get "+c.object+" -o jsonpath="+c.ip, 1, `^[0-9a-f.:]+$`)
		addr = w.Kubectl(t, strings.Fields("get "+c.object+" -o jsonpath="+c.ip)...)
		at, url := regexp.QuoteMeta(world.At(addr, 80)), "http://"+world.InURL(addr)+"/"
		explain := "explain -v " + url + " --from lan"
		awaitMatches(t, w, explain, 1, "to use the "+c.offer)
		w.Kubectl(t, strings.Fields(fmt.Sprintf(c.change, c.object))...)
		awaitMatches(t, w, explain+" --probe", 1, `(?s)^verdict +delivered.* over `+shares+".*source IP unchanged")
		awaitMatches(t, w, "show announcements", 1, at+" .*"+shares)
		w.Must(t, "curl", "-fsS", "--fail-early", "-m", "10", "-H", "Connection: close", url+"?[1-60]")
		flows := w.Verb("flows", "-v").Output()
		for _, node := range []string{"node1", "node2", "node3"} {
			if !regexp.MustCompile(`(?m)^` + node + " .*" + at + " .*; direct server return$").MatchString(flows) {
				t.Errorf("%s has no connection to %s:\n%s", node, c.object, flows)
			}
		}
	}
	awaitMatches(t, w, "explain -v gateway/edge:81 --from lan", 1, "direct server return does not apply to this port")
	w.Must(t, "curl", "-fsS", "-m", "10", "http://"+world.At(addr, 81))

	w.Kubectl(t, "delete", "ingress", "web")
	apply(denyAllIngress)
	awaitMatches(t, w, "explain -v svc/web --from lan", 3, `3\d\.\d% .* on node\d \(dropped`)
	wantText(t, w.Kubectl(t, "-n", "kube-system", "get", "svc/minato-ingress", "-o", "yaml"), key)
}
