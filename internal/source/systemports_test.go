package source_test

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/source"
)

func TestOtherPortsAreDroppedOnlyAtAddressesThatAreMinatosAlone(t *testing.T) {
	const address = "203.0.113.7"
	node := func(external string) *model.Node {
		return source.ConvertNode(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n1"},
			Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{
				{Type: corev1.NodeInternalIP, Address: "10.0.0.1"}, {Type: corev1.NodeExternalIP, Address: external}}}})
	}
	service := func(manager string) *source.ServiceObject {
		return source.ConvertService(&corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "web", ManagedFields: []metav1.ManagedFieldsEntry{
				{Manager: manager, FieldsV1: metav1.NewFieldsV1(`{"f:status":{"f:loadBalancer":{"f:ingress":{}}}}`)}}},
			Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: "10.96.0.9",
				Ports: []corev1.ServicePort{{Port: 80}}},
			Status: corev1.ServiceStatus{LoadBalancer: corev1.LoadBalancerStatus{
				Ingress: []corev1.LoadBalancerIngress{{IP: address}}}}})
	}
	pool, _ := model.ParseRange(address)
	b := complete()
	for _, step := range []struct {
		name    string
		change  func(*source.Batch)
		dropped bool
	}{
		{"minato has given it", func(b *source.Batch) {
			b.Nodes.Set(node("203.0.113.1"))
			b.Services.Set(service(source.AddressFieldManager))
		}, true},
		{"it becomes the ExternalIP of a Node", func(b *source.Batch) { b.Nodes.Set(node(address)) }, false},
		{"the Node gets another one", func(b *source.Batch) { b.Nodes.Set(node("203.0.113.2")) }, true},
		{"kube-vip has given it", func(b *source.Batch) { b.Services.Set(service("kube-vip")) }, false},
		{"it comes into a pool", func(b *source.Batch) {
			b.LoadBalancing.Pools = []model.Pool{{Name: "lan", Ranges: []model.AddrRange{pool}}}
			b.PoolConfigs.Replace(nil)
			b.MetalLBPods.Replace(nil)
			noCustomPools(b)
		}, true},
		{"it leaves the pool", func(b *source.Batch) { b.LoadBalancing.Pools = nil }, false},
	} {
		b.Update(step.change)
		s := b.Current()
		plan := nftables.PlanService(s.Service(model.ServiceName{Namespace: "shop", Name: "web"}), s.NodeByName("n1"), false)
		if dropped := len(plan.LoadBalancerIPs) > 0; dropped != step.dropped {
			t.Errorf("%s: other ports are dropped: %t", step.name, dropped)
		}
	}
}
