package statuswriter

import (
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/test/kit/poll"
)

var minatoClass = &networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: "minato"},
	Spec: networkingv1.IngressClassSpec{Controller: model.IngressController}}

// frontOfManifests is the Service in front of the proxies as Kubernetes keeps it: node2's agent is not ready.
func frontOfManifests() (*corev1.Service, *discoveryv1.EndpointSlice) {
	svc := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: ProxyService.Namespace, Name: ProxyService.Name},
		Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: "10.96.0.9"}}
	slice := &discoveryv1.EndpointSlice{AddressType: discoveryv1.AddressTypeIPv4,
		ObjectMeta: metav1.ObjectMeta{Namespace: ProxyService.Namespace, Name: ProxyService.Name + "-x7k2p",
			Labels: map[string]string{discoveryv1.LabelServiceName: ProxyService.Name}}}
	for i, port := range []int32{int32(ProxyServiceTargetPorts.HTTP), int32(ProxyServiceTargetPorts.HTTPS)} {
		name := httpServicePorts[i].name
		svc.Spec.Ports = append(svc.Spec.Ports, corev1.ServicePort{Name: name, Port: httpServicePorts[i].port})
		slice.Ports = append(slice.Ports, discoveryv1.EndpointPort{Name: &name, Port: &port})
	}
	for node, ready := range map[string]bool{"node1": true, "node2": false} {
		address := map[string]string{"node1": "172.30.0.11", "node2": "172.30.0.12"}[node]
		slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{Addresses: []string{address}, NodeName: &node,
			Conditions: discoveryv1.EndpointConditions{Ready: &ready}})
	}
	return svc, slice
}

func TestOnAClusterOnlyTheStatusIsWritten(t *testing.T) {
	svc, slice := frontOfManifests()
	w := startIngressWriter(t, nil, nil, minatoClass, svc, slice)
	w.create(newAPIIngress("site", "minato"))
	poll.Until(w.t, "the address of the ready node", func() bool { return w.addresses("site") == "172.30.0.11" })
	svc.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "172.30.0.200"}}
	if _, err := w.client.CoreV1().Services(ProxyService.Namespace).UpdateStatus(t.Context(), svc,
		metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	poll.Until(w.t, "the load balancer's address", func() bool { return w.addresses("site") == "172.30.0.200" })
	for _, a := range w.client.Actions() {
		byTest := a.GetVerb() == "create" && a.GetResource().Resource == "ingresses" ||
			a.GetVerb() == "update" && a.GetResource().Resource == "services"
		status := a.GetVerb() == "patch" && a.GetResource().Resource == "ingresses" && a.GetSubresource() == "status"
		if reads := a.GetVerb() == "get" || a.GetVerb() == "list" || a.GetVerb() == "watch"; !reads && !byTest && !status {
			t.Errorf("the writer needs the right to %s %s", a.GetVerb(), a.GetResource().Resource)
		}
	}
}

func TestAnIngressWithoutAReadyProxyIsTold(t *testing.T) {
	w := startIngressWriter(t, nil, nil, minatoClass)
	w.create(newAPIIngress("site", "minato"))
	for e := range w.events {
		if strings.Contains(e, "because Service kube-system/minato-ingress has no ready endpoint") {
			return
		}
	}
}

func TestTheClassIsMadeOnlyWhereThereIsNone(t *testing.T) {
	w := newIngressWorld(t)
	poll.Until(w.t, "the class", func() bool {
		c, err := w.client.NetworkingV1().IngressClasses().Get(t.Context(), "minato", metav1.GetOptions{})
		return err == nil && c.Spec.Controller == model.IngressController &&
			c.Annotations[networkingv1.AnnotationIsDefaultIngressClass] == "true"
	})
	other := newIngressWorld(t, &networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: "nginx"}})
	other.create(newAPIIngress("site", "nginx"))
	poll.Until(t, "a round that has seen the Ingress", func() bool {
		s := other.builder.Current()
		return s.Ingress(model.IngressName{Namespace: "default", Name: "site"}) != nil &&
			slices.ContainsFunc(other.board.Entries(), func(e status.Entry) bool { return e.AppliedRevision >= s.Revision })
	})
	if all, err := other.client.NetworkingV1().IngressClasses().List(t.Context(), metav1.ListOptions{}); err != nil ||
		len(all.Items) != 1 {
		t.Errorf("beside another class: %v %v", all.Items, err)
	}
}
