package source_test

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source"
)

func TestSourceRangesGuardAllFrontendsWhereMinatoIsTheLoadBalancer(t *testing.T) {
	// writtenBy stores the Service with an address from a field manager, or without an address.
	writtenBy := func(manager string, edits ...func(*corev1.Service)) func(*source.Batch) {
		svc := &corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "web",
				Annotations: map[string]string{model.SourceRangesAnnotation: "192.0.2.0/24"}},
			Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: "10.96.0.9",
				Ports: []corev1.ServicePort{{Port: 80, NodePort: 30080}}},
		}
		if manager != "" {
			svc.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "203.0.113.7"}}
			svc.ManagedFields = []metav1.ManagedFieldsEntry{
				{Manager: manager, FieldsV1: metav1.NewFieldsV1(`{"f:status":{"f:loadBalancer":{"f:ingress":{}}}}`)}}
		}
		for _, edit := range edits {
			edit(svc)
		}
		return func(b *source.Batch) { b.Services.Set(source.ConvertService(svc)) }
	}
	inCloud := func(s *corev1.Service) { s.Finalizers = []string{source.CloudFinalizer} }
	ofOtherClass := func(s *corev1.Service) { s.Spec.LoadBalancerClass = new("example.com/lb") }
	speaker := source.MetalLBPod{Pod: model.ObjectName{Namespace: "metallb-system", Name: "speaker"}}
	pool, _ := model.ParseRange("203.0.113.0/24")

	b := complete()
	for _, step := range []struct {
		name            string
		change          func(*source.Batch)
		guarded, warned bool
	}{
		{"the component is off", writtenBy("metallb"), false, true},
		{"the pools are not read yet", func(b *source.Batch) {
			b.AwaitsLoadBalancing = true
			writtenBy("controller", func(s *corev1.Service) { s.Labels = map[string]string{"new": "version"} })(b)
		}, true, false},
		{"MetalLB runs", func(b *source.Batch) {
			b.LoadBalancing.Pools = []model.Pool{{Name: "lan", Ranges: []model.AddrRange{pool}}}
			b.PoolConfigs.Replace(nil)
			b.MetalLBPods.Replace([]source.MetalLBPod{speaker})
			noCustomPools(b)
		}, false, true},
		{"MetalLB is gone", func(b *source.Batch) { b.MetalLBPods.Replace(nil) }, true, false},
		{"the pool is gone", func(b *source.Batch) { b.LoadBalancing.Pools = nil }, false, true},
		{"minato has given the address", writtenBy(source.AddressFieldManager), true, false},
		{"the Service is pending", writtenBy(""), true, false},
		{"a cloud has given the address", writtenBy("cloud-controller-manager", inCloud), false, false},
		{"kube-vip has given the address", writtenBy("kube-vip"), false, true},
		{"another class", writtenBy("", ofOtherClass), false, false},
	} {
		b.Update(step.change)
		svc := b.Current().Service(web("web"))
		if svc.GuardsAllFrontends != step.guarded || (len(svc.Findings) > 0) != step.warned {
			t.Errorf("%s: guarded is %t, with the findings %v", step.name, svc.GuardsAllFrontends, svc.Findings)
		}
	}
}
