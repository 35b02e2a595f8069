//go:build linux

package kubeadm

import (
	"fmt"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

// TestTheChartOfHelmCreateGetsRequestsByItsHTTPRoute runs on `minato up`. It is in this package, which has Helm.
func TestTheChartOfHelmCreateGetsRequestsByItsHTTPRoute(t *testing.T) {
	helm, chart := fromConda(t, "helm", kubernetesVersion), t.TempDir()+"/shop"
	w := world.Start(t, world.Config{Images: []string{"nginx"}})
	if r := w.Shell(".", `kubectl apply -f - <<END
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: gateway}
spec: {gatewayClassName: minato, listeners: [{name: http, port: 80, protocol: HTTP}]}
END`); r.Err != nil {
		t.Fatalf("create the Gateway that the chart names: %v\n%s", r.Err, r.Output())
	}
	w.Must(t, helm, "create", chart)
	w.Must(t, helm, "install", "shop", chart, "--set=httpRoute.enabled=true,image.tag=latest")
	w.Kubectl(t, "wait", "--for=condition=Programmed", "gateway/gateway")
	address := w.Kubectl(t, "get", "gateway/gateway", "-o", "jsonpath={.status.addresses[0].value}")
	if strings.Contains(address, ":") {
		address = "[" + address + "]"
	}

	// The route has only the path /headers, for which nginx has no page. But its error page shows who answers.
	expect := func(path string, fromPod bool) {
		t.Helper()
		poll.OK(t, func() error {
			r := w.OnLAN("curl", "-sSi", "-m", "5", "-H", "Host: chart-example.local", "http://"+address+path)
			if !strings.HasPrefix(r.Stdout, "HTTP/1.1 404") || strings.Contains(r.Stdout, "<center>nginx/") != fromPod {
				return fmt.Errorf("%s: want 404, from the pod: %t; got %v\n%s", path, fromPod, r.Err, r.Output())
			}
			return nil
		})
	}
	expect("/headers", true)
	expect("/", false)
	w.Must(t, helm, "upgrade", "shop", chart, "--reuse-values", "--set=httpRoute.enabled=false")
	expect("/headers", false)
}
