//go:build linux

package agent_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"minato/test/kit/fakeapi"
	"minato/test/kit/poll"
)

func TestAgentsAndPodsRouteAsIngressNginxAndReportFailures(t *testing.T) {
	t.Parallel()
	w := newIngressWorld(t)
	w.useSource("100.64.0.5")
	root, open := w.ingress("root", "", newHost), w.ingress("open", "", newHost)
	root.Annotations = map[string]string{"nginx.ingress.kubernetes.io/allowlist-source-range": "192.0.2.0/24"}
	paths := root.Spec.Rules[0].HTTP
	paths.Paths[0].Path, paths.Paths = "/", paths.Paths[:1]
	open.Spec.Rules[0].HTTP.Paths[0].PathType = new(networkingv1.PathTypeImplementationSpecific)
	root.Spec.IngressClassName, open.Spec.IngressClassName = new("nginx"), new("nginx")
	w.api.Set(root, open, fakeapi.EndpointSlice("mark", 9, one))

	const takeOver = "--take-over-class=nginx"
	ofAgent, ofPod := w.newAccount(), w.newAccount()
	w.start("--components=proxy,ingress", takeOver, "--kubeconfig", ofAgent.kubeconfig)
	pod := w.startPod(2, ofPod, "--workload=ingress", takeOver)
	for at, a := range map[string]*account{nodeAddr: ofAgent, pod.addr: ofPod} {
		client := &http.Client{Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true,
			DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
				return w.pod.DialContext(ctx, network, at+":10080")
			}}}
		poll.OK(t, func() error {
			got, err := post(client, newHost, "/mark")
			a.mu.Lock()
			defer a.mu.Unlock()
			if !strings.Contains(a.events, "Service default/mark failed, because the port of the backend is closed") {
				return fmt.Errorf("%s has recorded no Event after the answer %q, %v", at, got, err)
			}
			return nil
		})
		for path, want := range map[string]string{"/site0/a%5Cb": "200", "/site0-keys": "403", "/site0%5Cb": "400"} {
			if got, err := post(client, newHost, path); !strings.HasPrefix(got, want) {
				t.Errorf("%s at %s: got %q, %v; want %s", path, at, got, err, want)
			}
		}
	}
}
