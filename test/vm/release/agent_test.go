//go:build linux

package release_test

import (
	"os"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/fakeapi"
	"minato/test/kit/guest"
	"minato/test/kit/netnstest"
)

const agent = "/mnt/minato-agent --kubeconfig /tmp/kubeconfig --service-cidr 10.96.0.0/12 --pool-namespace default"

// node returns the Node of the guest.
func node(more ...corev1.NodeAddress) *corev1.Node {
	return &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "box"},
		Spec: corev1.NodeSpec{PodCIDRs: []string{"10.244.1.0/24"}},
		Status: corev1.NodeStatus{
			Addresses:  append(more, corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: guest.Addr}),
			Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}}}
}

// serveAPI imitates a cluster whose node is the guest. The only backend is the web server on the router.
func serveAPI(t *testing.T, g *guest.Guest) *fakeapi.Server {
	t.Helper()
	named := func(name string) metav1.ObjectMeta { return metav1.ObjectMeta{Namespace: "default", Name: name} }
	api := fakeapi.New()
	api.Set(&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "default"}},
		node(),
		&corev1.ConfigMap{ObjectMeta: named("config"), Data: map[string]string{
			"config": "address-pools: [{name: lan, protocol: layer2, addresses: [192.168.3.130/32]}]"}},
		&corev1.Service{ObjectMeta: named("web"),
			Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: "10.96.0.7",
				Ports: []corev1.ServicePort{{Port: 80, NodePort: 30081}}},
			Status: corev1.ServiceStatus{LoadBalancer: corev1.LoadBalancerStatus{
				Ingress: []corev1.LoadBalancerIngress{{IP: "192.168.3.130"}}}}},
		fakeapi.EndpointSlice("web", 80, guest.Router),
		&networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: "minato"},
			Spec: networkingv1.IngressClassSpec{Controller: "minato.io/ingress"}},
		&networkingv1.Ingress{ObjectMeta: named("web"), Spec: networkingv1.IngressSpec{IngressClassName: new("minato"),
			DefaultBackend: &networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{Name: "web",
				Port: networkingv1.ServiceBackendPort{Number: 80}}}}})

	kubeconfig, err := os.ReadFile(fakeapi.Serve(t, g.LAN, guest.Router+":6443", api).Kubeconfig)
	if err != nil {
		t.Fatal(err)
	}
	g.Run(t, "echo '"+string(kubeconfig)+"' >/tmp/kubeconfig")
	return api
}

func runAgent(t *testing.T, m machine) {
	serveAPI(t, m.Guest)
	m.Run(t, "sudo sysctl net.ipv4.ip_forward=1; sudo systemd-run --unit minato-agent "+agent)
	m.awaitPage(t, "outside", guest.Addr+":30081", "192.168.3.130", guest.Addr)
	m.Await(t, "curl -fsS --max-time 10 --fail-early 10.96.0.7 127.0.0.1:10256/healthz", "outside")
	t.Log(m.Run(t, "sudo journalctl --output=cat --unit minato-agent"))
	m.Run(t, "sudo systemctl stop minato-agent; sudo /mnt/minato-agent --cleanup; ! sudo nft list ruleset | grep -i minato")
}

// TestAgentOnLinux61 is about a node of k3s, whose ExternalIP is on a router and is the address of a load balancer.
func TestAgentOnLinux61(t *testing.T) {
	m := machine{bootWithSuites(t, guest.Linux61, nil)}
	m.serveOutside(t)
	n := node(corev1.NodeAddress{Type: corev1.NodeExternalIP, Address: guest.Router})
	n.Annotations = map[string]string{"k3s.io/node-args": `["server", "--kube-proxy-arg", "proxy-mode=nftables",
		"--kube-proxy-arg", "nodeport-addresses=localhost", "--kube-proxy-arg",
		"feature-gates=KubeProxyNFTablesLocalhostNodePorts=true,AllowServiceExternalIPs=false"]`}
	serveAPI(t, m.Guest).Set(n, &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "edge"},
		Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: "10.96.0.8",
			ExternalIPs: []string{"198.51.100.9"}, Ports: []corev1.ServicePort{{Port: 443}}},
		Status: corev1.ServiceStatus{LoadBalancer: corev1.LoadBalancerStatus{
			Ingress: []corev1.LoadBalancerIngress{{IP: guest.Router}}}}})
	netnstest.Run(t, m.LAN, "ip", "route", "add", "10.244.1.0/24", "via", guest.Addr)
	m.Run(t, `sysctl net.ipv4.ip_forward=1; ip netns add pod; ip link add pod type veth peer eth0 netns pod
		ip address add 10.244.1.1/24 dev pod; ip link set pod up
		ip -n pod address add 10.244.1.2/24 dev eth0; ip -n pod link set eth0 up; ip -n pod route add default via 10.244.1.1
		setsid `+agent+` >/tmp/log 2>&1 </dev/null &`)
	t.Cleanup(func() { t.Log(m.Try("cat /tmp/log")) })
	get := func(address, port string) string {
		return `timeout 10 bash -c 'exec 3<>/dev/tcp/` + address + "/" + port +
			`; printf "GET / HTTP/1.0\r\n\r\n" >&3; cat <&3'`
	}
	m.awaitPage(t, "outside", "192.168.3.130")
	m.Run(t, "ip netns exec pod "+get("10.96.0.7", "80"), "outside")
	m.Await(t, get("127.0.0.1", "30081"), "outside")
	if m.fetch(guest.Addr+":30081", "outside") == nil {
		t.Error("the NodePort answers at another address than the loopback")
	}
	if rules := m.Run(t, "nft list ruleset", `10\.96\.0\.8`); strings.Contains(rules, "198.51.100.9") {
		t.Errorf("the externalIP has rules:\n%s", rules)
	}
}
