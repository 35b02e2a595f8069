//go:build linux

package agent_test

import (
	"context"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/sys/netns"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
)

// TestSourceRangesHoldAtEveryAddressOfTheProxy has the Service of the manifests, and a Service for auth-url in a
// cluster with a domain of its own.
func TestSourceRangesHoldAtEveryAddressOfTheProxy(t *testing.T) {
	const balancer, clusterIP = "172.30.0.200", "10.96.2.1"
	w := newIngressWorld(t)
	machine := func(name, addr string) netns.NS {
		ns := netnstest.NewNamespace(t, name)
		netnstest.AddVethPair(t, w.node, name, nodeAddr+"/32", ns, "eth0", addr+"/32")
		netnstest.Run(t, w.node, "ip", "route", "add", addr, "dev", name)
		netnstest.Run(t, ns, "ip", "route", "add", nodeAddr, "dev", "eth0")
		netnstest.Run(t, ns, "ip", "route", "add", "default", "via", nodeAddr)
		return ns
	}
	clients := map[string]netns.NS{"listed": machine("listed", "192.0.2.7"),
		"stranger": machine("stranger", "198.51.100.7"), "node": w.node, "pod": w.pod}
	netnstest.Run(t, w.pod, "ip", "route", "add", nodeAddr, "dev", "eth0")
	netnstest.Run(t, w.pod, "ip", "route", "add", clusterIP, "via", nodeAddr)
	node := "node1"
	slice := fakeapi.EndpointSlice("minato-ingress", 10080)
	slice.Namespace = "kube-system"
	slice.Endpoints = []discoveryv1.Endpoint{{Addresses: []string{nodeAddr}, NodeName: &node}}
	ingress := w.ingress("all", "", plainHost)
	ingress.Annotations = map[string]string{
		"nginx.ingress.kubernetes.io/auth-url": "http://site1.default.svc.k8s.example/",
	}
	w.api.Set(slice, ingress, &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "minato-ingress"},
		Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: clusterIP,
			ExternalTrafficPolicy: corev1.ServiceExternalTrafficPolicyLocal, LoadBalancerSourceRanges: []string{"192.0.2.0/24"},
			Ports: []corev1.ServicePort{{Port: 80, NodePort: 30080}}},
		Status: corev1.ServiceStatus{LoadBalancer: corev1.LoadBalancerStatus{
			Ingress: []corev1.LoadBalancerIngress{{IP: balancer}}}}})
	w.start("--components", "proxy,ingress", "--cluster-domain", "k8s.example")
	if err := w.awaitAnswer(plainHost+"/site0", "200 site0"); err != nil {
		t.Fatal(err)
	}
	ask := func(client, addr string) (string, error) {
		dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
			return clients[client].DialContext(ctx, network, addr)
		}
		c := http.Client{Timeout: patience, Transport: &http.Transport{DisableKeepAlives: true, DialContext: dial}}
		return answer(c.Get("http://" + plainHost + "/site0"))
	}
	atNode := []string{nodeAddr + ":80", nodeAddr + ":10080", nodeAddr + ":30080"}
	for client, addrs := range map[string][]string{
		"listed": append(atNode, balancer+":80"), "node": {clusterIP + ":80", nodeAddr + ":80"}, "pod": {clusterIP + ":80"},
	} {
		for _, addr := range addrs {
			if got, err := ask(client, addr); !strings.HasPrefix(got, "200 site0") {
				t.Errorf("%s at %s: %q, %v", client, addr, got, err)
			}
		}
	}
	for _, addr := range atNode {
		if got, err := ask("stranger", addr); err == nil || os.IsTimeout(err) { // a timeout would be a fault of the routes
			t.Errorf("stranger at %s: %q, %v; want a closed connection", addr, got, err)
		}
	}
}
