package source

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
)

func TestWhoHasWrittenAStatus(t *testing.T) {
	const status = `{"f:status":{"f:loadBalancer":{"f:ingress":{}}}}`
	const label = `{"f:metadata":{"f:labels":{"f:ingress":{}}}}`
	type fields = map[string]string // by manager
	fromPool := metav1.ObjectMeta{Annotations: map[string]string{"metallb.io/ip-allocated-from-pool": "lan"}}
	finalized := metav1.ObjectMeta{Finalizers: []string{CloudFinalizer}}
	for name, c := range map[string]struct {
		meta   metav1.ObjectMeta
		fields fields
		want   model.StatusAuthor
	}{
		"minato":                       {finalized, fields{AddressFieldManager: status}, model.AuthorMinato},
		"MetalLB":                      {finalized, fields{"controller": status}, model.AuthorMetalLB},
		"MetalLB, without managers":    {fromPool, nil, model.AuthorMetalLB},
		"kube-vip, after MetalLB":      {fromPool, fields{"kube-vip": status}, model.AuthorUnknown},
		"a cloud":                      {finalized, fields{"cloud": status}, model.AuthorCloud},
		"a cloud, and a label ingress": {finalized, fields{"cloud": status, "controller": label}, model.AuthorCloud},
	} {
		o := &corev1.Service{ObjectMeta: c.meta}
		o.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "192.0.2.1"}}
		for manager, f := range c.fields {
			o.ManagedFields = append(o.ManagedFields,
				metav1.ManagedFieldsEntry{Manager: manager, FieldsV1: metav1.NewFieldsV1(f)})
		}
		if got := detectStatusAuthor(o); got != c.want {
			t.Errorf("%s: author %d, want %d", name, got, c.want)
		}
	}
}
