package metallb_test

import (
	"net/netip"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source"
	"minato/test/kit/poll"
)

// The definitions come after the agent has started, and the pools are in a namespace of the administrator's choice.
func TestOtherSettingsAndLateDefinitions(t *testing.T) {
	const class = "example.com/lan"
	m := startWithoutDefinitions(t, source.LoadBalancerDefaults{PoolNamespace: "kube-public", Class: class,
		AllocatorNetworks: &model.NodeNetworks{Node: "node1",
			Networks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}})
	poll.Until(t, "the watches of all definitions", func() bool { return m.definitionWatches.Load() == 6 })
	m.define(t)
	m.apply(t, "ipaddresspools", "misplaced", "{addresses: [192.0.2.0/29]}")
	m.waitEvent(t, "IPAddressPool", "NotServed minato ignores this IPAddressPool, because it reads pools only in "+
		"namespace kube-public")
	m.namespace = "kube-public"
	m.apply(t, "ipaddresspools", "lan", "{addresses: [192.0.2.8/29, 203.0.113.0/29]}")
	m.apply(t, "l2advertisements", "all", "{}")
	node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node1"}}
	if _, err := m.CoreV1().Nodes().Create(t.Context(), node, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	m.waitEvent(t, "IPAddressPool", `PoolOutsideNetwork pool "lan": 203.0.113.0-203.0.113.7 is not all inside`)

	services := m.CoreV1().Services("default")
	for _, s := range []struct {
		name  string
		class *string
	}{{"plain", nil}, {"web", new(class)}} {
		if _, err := services.Create(t.Context(), &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: s.name},
			Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, LoadBalancerClass: s.class,
				Ports: []corev1.ServicePort{{Port: 80}}}}, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	get := func(name string) (s *corev1.Service, addrs string) {
		s, err := services.Get(t.Context(), name, metav1.GetOptions{})
		if err != nil {
			t.Fatal(err)
		}
		var all []string
		for _, in := range s.Status.LoadBalancer.Ingress {
			all = append(all, in.IP)
		}
		return s, strings.Join(all, ",")
	}
	webHas := func(want string) func() bool { return func() bool { _, got := get("web"); return got == want } }
	poll.Until(t, "an address for the class", webHas("192.0.2.8"))
	if _, got := get("plain"); got != "" {
		t.Errorf("a Service without the class has %s", got)
	}

	// The address comes from MetalLB, and then the Service asks for one in no pool.
	web, _ := get("web")
	web.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "192.0.2.12"}}
	web, err := services.UpdateStatus(t.Context(), web, metav1.UpdateOptions{FieldManager: "controller"})
	if err != nil {
		t.Fatal(err)
	}
	web.Spec.LoadBalancerIP = "198.51.100.1"
	if _, err := services.Update(t.Context(), web, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "no address", webHas(""))
}
