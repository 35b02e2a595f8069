//go:build linux

package walkthrough

import (
	"fmt"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// A machine outside of the cluster has no sockets that explain could read, so only the proxy knows the cause.
func TestTheCauseOfError502IsVisible(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes=1"}, IPv4: "the EndpointSlice has IPv4"})
	w.Must(t, "sh", "-c", "echo '"+closedDevice+"' | kubectl apply -f -")
	for route, front := range map[string]struct{ object, address string }{
		"ingress/nas":   {"ingress/nas", "{.status.loadBalancer.ingress[0].ip}"},
		"httproute/nas": {"gateway/edge", "{.status.addresses[0].value}"},
	} {
		poll.OKWithin(t, netTime, func() error {
			at := w.Kubectl(t, "get", front.object, "-o", "jsonpath="+front.address)
			page := w.OnLAN("curl", "-sS", "-m", "5", "-H", "Host: nas.test", "http://"+at).Output()
			if got := w.Kubectl(t, "describe", route); !strings.Contains(got, "BackendFailed") {
				return fmt.Errorf("after the answer %q, there is no Event:\n%s", page, got)
			}
			return nil
		})
		wantText(t, w.Verb("explain", "-v", route).Output(),
			"Service default/nas failed, because the port of the backend is closed")
	}
	w.Kubectl(t, "patch", "endpointslice/nas", "-p", `{"ports": [{"port": 10}]}`)
	poll.OKWithin(t, netTime, func() error {
		if got := w.Verb("explain", "-v", "ingress/nas").Output(); !strings.Contains(got, ":10") ||
			strings.Contains(got, "is closed") {
			return fmt.Errorf("explain still blames the former backend:\n%s", got)
		}
		return nil
	})
}

const closedDevice = `---
{apiVersion: v1, kind: Service, metadata: {name: nas}, spec: {ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: nas, labels: {kubernetes.io/service-name: nas}},
 addressType: IPv4, endpoints: [{addresses: [172.30.0.1]}], ports: [{port: 9}]}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: nas}, spec: {rules: [{host: nas.test, http: {paths: [
 {path: /, pathType: Prefix, backend: {service: {name: nas, port: {number: 80}}}}]}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
 spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: nas},
 spec: {parentRefs: [{name: edge}], hostnames: [nas.test], rules: [{backendRefs: [{name: nas, port: 80}]}]}}`
