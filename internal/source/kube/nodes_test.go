package kube

import (
	"context"
	"slices"
	"sync"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/model"
	"minato/internal/source"
)

func TestAProxyAloneReadsOtherNodesOnlyWhenAServiceAsksForASystemPort(t *testing.T) {
	other := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node2"},
		Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "192.0.2.2"}}}}
	balancer := web.DeepCopy() // as k3s makes them, at the address of a node
	balancer.Spec.Type = corev1.ServiceTypeLoadBalancer
	balancer.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "192.0.2.2"}}
	client := fake.NewClientset(node1, other, balancer, namespace)
	client.PrependReactor("list", "nodes", func(a clienttesting.Action) (bool, runtime.Object, error) {
		selector := a.(clienttesting.ListAction).GetListRestrictions().Fields // which the fake ignores
		return !selector.Matches(fields.Set{"metadata.name": "node2"}), &corev1.NodeList{Items: []corev1.Node{*node1}}, nil
	})
	client.PrependWatchReactor("nodes", func(clienttesting.Action) (bool, watch.Interface, error) {
		return true, watch.NewFake(), nil
	})
	b := source.NewBuilder()
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { _ = Run(ctx, client, b, WatchOptions{LocalNode: "node1"}) })

	eventually(t, b, "complete", func(s *model.Snapshot) bool { return s.Complete })
	if s := b.Current(); s.NodeByName("node1") == nil || s.NodeByName("node2") != nil {
		t.Error("the agent does not know exactly its own Node")
	}
	for _, a := range client.Actions() {
		if r := a.GetResource().Resource; !slices.Contains([]string{"services", "endpointslices", "nodes"}, r) {
			t.Errorf("a proxy asks for %s", r)
		}
	}
	frontends := b.Current().Service(model.NameOf(web)).Frontends
	if !slices.ContainsFunc(frontends, func(f model.Frontend) bool { return f.SharedWithHost }) {
		t.Error("the other ports of an address that may be a node's would be dropped")
	}

	thief := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "thief"},
		Spec: corev1.ServiceSpec{ClusterIP: "10.96.0.21", ExternalIPs: []string{"192.0.2.2", "192.0.2.99"},
			Ports: []corev1.ServicePort{{Port: model.KubeletPort}}}}
	b.Update(func(b *source.Batch) { b.Services.Set(source.ConvertService(thief)) })
	eventually(t, b, "only the other node's port is refused", func(s *model.Snapshot) bool {
		var served []string
		for _, f := range s.Service(model.NameOf(thief)).Frontends {
			served = append(served, f.Addr.Addr().String())
		}
		if slices.Contains(served, "192.0.2.2") {
			t.Fatal("a Service has the kubelet's port of another node")
		}
		return slices.Contains(served, "192.0.2.99")
	})
}
