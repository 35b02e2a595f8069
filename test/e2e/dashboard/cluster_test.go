//go:build linux

package dashboard

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/kubernetes/fake"

	"minato/internal/gather/mirror"
	"minato/internal/inspect/dashboard"
	"minato/internal/inspect/flows"
	"minato/test/kit/netnstest"
	"minato/test/kit/world"
)

// TestMain keeps the look-ups of the Ingresses' hosts away from this machine's resolver.
func TestMain(m *testing.M) {
	net.DefaultResolver = &net.Resolver{PreferGo: true,
		Dial: func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("there is no DNS") }}
	m.Run()
}

// cluster collects the objects of an imitated API. Node N has the address 172.30.0.1N and the pods 10.N.0.0/16.
type cluster struct {
	objects []runtime.Object
	serial  int
	flows   []flows.Flow    // without any, the cluster has no agents
	api     *fake.Clientset // once the page is open
}

func newCluster(nodes int) *cluster {
	c := new(cluster)
	for n := 1; n <= nodes; n++ {
		c.objects = append(c.objects, &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprint("node", n)},
			Spec: corev1.NodeSpec{PodCIDRs: []string{fmt.Sprintf("10.%d.0.0/16", n)}},
			Status: corev1.NodeStatus{
				Addresses:  []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: fmt.Sprint("172.30.0.", 10+n)}},
				Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}}})
	}
	c.objects = append(c.objects, &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "shop"}})
	dns := c.service("kube-system", "kube-dns", 1)
	dns.Spec.Ports = []corev1.ServicePort{{Port: 53, Protocol: corev1.ProtocolUDP, TargetPort: intstr.FromInt32(53)}}
	for _, o := range c.objects {
		switch o := o.(type) {
		case *discoveryv1.EndpointSlice:
			o.Ports = []discoveryv1.EndpointPort{{Name: new(""), Port: new(int32(53)), Protocol: new(corev1.ProtocolUDP)}}
		case *corev1.Pod:
			o.Spec.Containers[0].Ports = []corev1.ContainerPort{{ContainerPort: 53, Protocol: corev1.ProtocolUDP}}
		}
	}
	return c
}

func (c *cluster) address(first int) string {
	c.serial++
	return fmt.Sprintf("10.%d.%d.%d", first, c.serial/250, c.serial%250+2)
}

func (c *cluster) pod(namespace, name, app string, node int) *corev1.Pod {
	p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name, Labels: map[string]string{"app": app}},
		Spec: corev1.PodSpec{NodeName: fmt.Sprint("node", node), Containers: []corev1.Container{{Name: "main",
			Ports: []corev1.ContainerPort{{ContainerPort: 8080, Protocol: corev1.ProtocolTCP}}}}},
		Status: corev1.PodStatus{Phase: corev1.PodRunning, PodIP: c.address(node),
			Conditions: []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}}}
	c.objects = append(c.objects, p)
	return p
}

// service adds a Service with a pod NAME-N on each of the nodes.
func (c *cluster) service(namespace, name string, nodes ...int) *corev1.Service {
	s := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name},
		Spec: corev1.ServiceSpec{ClusterIP: c.address(96), Selector: map[string]string{"app": name},
			Ports: []corev1.ServicePort{{Port: 80, Protocol: corev1.ProtocolTCP, TargetPort: intstr.FromInt32(8080)}}}}
	slice := &discoveryv1.EndpointSlice{AddressType: discoveryv1.AddressTypeIPv4,
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name, Labels: map[string]string{
			discoveryv1.LabelServiceName: name, discoveryv1.LabelManagedBy: "endpointslice-controller.k8s.io"}},
		Ports: []discoveryv1.EndpointPort{{Name: new(""), Port: new(int32(8080)), Protocol: new(corev1.ProtocolTCP)}}}
	for _, node := range nodes {
		p := c.pod(namespace, fmt.Sprint(name, "-", node), name, node)
		slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{Addresses: []string{p.Status.PodIP},
			NodeName: &p.Spec.NodeName, TargetRef: &corev1.ObjectReference{Kind: "Pod", Namespace: namespace, Name: p.Name}})
	}
	c.objects = append(c.objects, s, slice)
	return s
}

// ingress adds an Ingress of namespace shop. paths has pairs of a path and a Service.
func (c *cluster) ingress(name, host string, paths ...string) *networkingv1.Ingress {
	rule := networkingv1.IngressRule{Host: host}
	rule.HTTP = new(networkingv1.HTTPIngressRuleValue)
	for i := 0; i < len(paths); i += 2 {
		rule.HTTP.Paths = append(rule.HTTP.Paths, networkingv1.HTTPIngressPath{Path: paths[i],
			PathType: new(networkingv1.PathTypePrefix), Backend: networkingv1.IngressBackend{
				Service: &networkingv1.IngressServiceBackend{Name: paths[i+1], Port: networkingv1.ServiceBackendPort{Number: 80}}}})
	}
	i := &networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: name},
		Spec: networkingv1.IngressSpec{IngressClassName: new("traefik"), Rules: []networkingv1.IngressRule{rule}}}
	i.Status.LoadBalancer.Ingress = []networkingv1.IngressLoadBalancerIngress{{IP: "192.0.2.80"}}
	c.objects = append(c.objects, i)
	return i
}

// shop is a small cluster. Its Service typo has a wrong selector, and local has a pod on node2 only.
func shop() *cluster {
	c := newCluster(3)
	c.service("shop", "web", 1, 2)
	c.service("shop", "typo").Spec.Selector["app"] = "wbe"
	local := c.service("shop", "local", 2)
	local.Spec.InternalTrafficPolicy = new(corev1.ServiceInternalTrafficPolicyLocal)
	door := c.service("shop", "door", 3)
	door.Spec.Type, door.Spec.Ports[0].NodePort = corev1.ServiceTypeNodePort, 30080
	c.pod("shop", "cart", "cart", 1)
	c.objects = append(c.objects, &networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: "traefik"},
		Spec: networkingv1.IngressClassSpec{Controller: "traefik.io/ingress-controller"}})
	front := c.service("shop", "traefik", 2)
	front.Spec.Type, front.Spec.Ports[0].NodePort = corev1.ServiceTypeLoadBalancer, 30081
	front.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "192.0.2.80"}}
	c.ingress("store", "shop.example.com", "/", "web", "/door", "door")
	return c
}

// open is openMap, followed by a change to the lists.
func (c *cluster) open(t *testing.T) page {
	t.Helper()
	p := c.openMap(t)
	p.show("lists")
	return p
}

// openMap serves the page for the cluster, and opens it in a browser.
func (c *cluster) openMap(t *testing.T) page {
	t.Helper()
	api := fake.NewSimpleClientset(c.objects...)
	config, err := dashboard.NewClusterConfig(t.Context(),
		dashboard.Cluster{Name: "production", Mirror: mirror.NewFromClients(t.Context(), api, api),
			FallbackNamespace: "shop"})
	if err != nil {
		t.Fatal(err)
	}
	if c.api = api; c.flows != nil {
		config.Flows = c.printFlows
	}
	ns := netnstest.NewNamespace(t, "browser")
	l, err := ns.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: dashboard.Handler(config)}}
	server.Start()
	t.Cleanup(server.Close)
	p := page{world.BrowseIn(t, ns, server.URL), t}
	p.awaitVerdict()
	return p
}
