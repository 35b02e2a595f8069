package statuswriter

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"minato/internal/model"
	"minato/internal/source"
)

const oldAddress, ownAddress = "192.0.2.1", "192.0.2.2"

// webSlice returns an EndpointSlice with ready endpoints on node1.
func webSlice(of model.ServiceName, manager string, addrs ...string) *discoveryv1.EndpointSlice {
	s := &discoveryv1.EndpointSlice{AddressType: discoveryv1.AddressTypeIPv4, ObjectMeta: metav1.ObjectMeta{
		Namespace: of.Namespace, Name: of.Name + "-" + manager,
		Labels: map[string]string{discoveryv1.LabelServiceName: of.Name, discoveryv1.LabelManagedBy: manager}},
		Ports: []discoveryv1.EndpointPort{{Name: new("http"), Port: new(int32(10080))}, {Name: new("https"), Port: new(int32(10443))}}}
	for _, a := range addrs {
		s.Endpoints = append(s.Endpoints, discoveryv1.Endpoint{Addresses: []string{a}, NodeName: new("node1")})
	}
	return s
}

func balancer(name model.ServiceName, address string) *corev1.Service {
	s := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: name.Namespace, Name: name.Name}, Spec: corev1.ServiceSpec{
		Type: corev1.ServiceTypeLoadBalancer, ClusterIP: "10.96.0." + address[len(address)-1:],
		Selector: map[string]string{"app": name.Name}}}
	balancedAt(address, "")(s)
	return s
}

var oldFront = model.ServiceName{Namespace: "edge", Name: "controller"}

// startTakeOver runs the writers of pods that take over from an ingress-nginx with the ConfigMap edge/controller.
func startTakeOver(t *testing.T, flags string, objects ...runtime.Object) *ingressWorld {
	policy := source.AdminRestrictions{IngressClass: "nginx", IngressPolicy: model.IngressPolicy{TakeOverClass: "nginx",
		TakeOverConfigMap: oldFront.String(), TakeOverFlags: flags}}
	served := newAPIIngress("old", "nginx")
	served.Status.LoadBalancer.Ingress = []networkingv1.IngressLoadBalancerIngress{{IP: oldAddress}}
	return startWriter(t, policy, func(api API) func(context.Context) error {
		return func(ctx context.Context) error {
			api.RunWriters(ctx, NewIngressWriter(IngressConfig{API: api, Pods: &IngressPods{Service: podsFront}}).Run,
				MigratedServiceWriter{API: api, ProxyService: podsFront}.Run)
			return nil
		}
	}, append(objects, served, newAPIIngress("new", "nginx"), balancer(podsFront, ownAddress),
		webSlice(podsFront, model.SelectorController, "10.244.1.2"),
		&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: oldFront.Namespace, Name: oldFront.Name}})...)
}

func (w *ingressWorld) updateSlice(s *discoveryv1.EndpointSlice) {
	w.t.Helper()
	if _, err := w.client.DiscoveryV1().EndpointSlices(s.Namespace).Update(w.t.Context(), s,
		metav1.UpdateOptions{}); err != nil {
		w.t.Fatal(err)
	}
	synctest.Sleep(10 * time.Second)
}

func TestWhichAddressTheIngressesOfIngressNginxShow(t *testing.T) {
	other := model.ServiceName{Namespace: "edge", Name: "other"}
	webhook := model.ServiceName{Namespace: "edge", Name: "controller-admission"}
	old, nodePort := balancer(oldFront, oldAddress), balancer(oldFront, oldAddress)
	nodePort.Spec.Type, nodePort.Status = corev1.ServiceTypeNodePort, corev1.ServiceStatus{}
	running, moved := webSlice(oldFront, model.SelectorController, "10.244.1.1"), webSlice(oldFront, podsFront.Name)
	for name, c := range map[string]struct {
		flags    string
		objects  []runtime.Object
		old, new string // an Ingress to which ingress-nginx has given its address, and one without
	}{
		"ingress-nginx runs":  {"", []runtime.Object{old, running}, oldAddress, ""},
		"both serve":          {"", []runtime.Object{old, running, moved}, oldAddress, ""},
		"the address moved":   {"", []runtime.Object{old, moved}, oldAddress, oldAddress},
		"a NodePort moved":    {"", []runtime.Object{nodePort, moved}, "10.96.0.1", "10.96.0.1"},
		"it was only stopped": {"", []runtime.Object{old}, ownAddress, ownAddress},
		"it was removed":      {"", nil, ownAddress, ownAddress},
		"it runs without a Service": {"", []runtime.Object{balancer(webhook, "192.0.2.3"),
			webSlice(webhook, model.SelectorController, "172.30.0.11")}, oldAddress, ""},
		"it published another Service": {"--publish-service=edge/other",
			[]runtime.Object{old, moved, balancer(other, "192.0.2.3"), webSlice(other, podsFront.Name)}, "192.0.2.3", "192.0.2.3"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				startTakeOver(t, c.flags, c.objects...).expectStatus(map[string]string{"old": c.old, "new": c.new})
			})
		})
	}
}

func TestTheStatusStaysWhileIngressNginxRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := startTakeOver(t, "", balancer(oldFront, oldAddress), webSlice(oldFront, model.SelectorController, "10.244.1.1"))
		w.updateSlice(webSlice(oldFront, model.SelectorController))
		synctest.Sleep(ingressNginxRestartTimeout - 20*time.Second)
		w.expectStatus(map[string]string{"old": oldAddress})
		synctest.Sleep(20 * time.Second)
		w.expectStatus(map[string]string{"old": ownAddress})
	})
}

func TestAMovedServiceFollowsThePods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tenant := model.ServiceName{Namespace: "tenant", Name: "controller"}
		moved, takenBack, forged := webSlice(oldFront, podsFront.Name), webSlice(oldFront, "minato-migrate"),
			webSlice(tenant, podsFront.Name)
		w := startTakeOver(t, "", balancer(oldFront, oldAddress), balancer(tenant, "192.0.2.3"), moved, takenBack, forged)
		expect := func(of *discoveryv1.EndpointSlice, want string) {
			t.Helper()
			s, err := w.client.DiscoveryV1().EndpointSlices(of.Namespace).Get(t.Context(), of.Name, metav1.GetOptions{})
			if err != nil {
				t.Fatal(err)
			}
			got := ""
			for _, e := range s.Endpoints {
				got += fmt.Sprintln(e.Addresses, *e.NodeName, *e.Conditions.Ready, *e.Conditions.Terminating)
			}
			if got != want {
				t.Errorf("%s/%s has the endpoints %q, want %q", of.Namespace, of.Name, got, want)
			}
		}
		expect(moved, "[10.244.1.2] node1 true false\n")
		replaced := webSlice(podsFront, model.SelectorController, "10.244.1.2", "10.244.1.3")
		replaced.Endpoints[0].Conditions = discoveryv1.EndpointConditions{Ready: new(false), Terminating: new(true)}
		w.updateSlice(replaced)
		expect(moved, "[10.244.1.2] node1 false true\n[10.244.1.3] node1 true false\n")
		expect(takenBack, "")
		expect(forged, "")
		w.client.ClearActions()
		replaced.Annotations = map[string]string{corev1.EndpointsLastChangeTriggerTime: "2001-01-01T00:00:00Z"}
		w.updateSlice(replaced)
		for _, a := range w.client.Actions() {
			if a.Matches("patch", "endpointslices") {
				t.Error("it writes although no endpoint has changed")
			}
		}
	})
}
