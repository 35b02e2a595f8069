package verify

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
)

func TestOnlyInventedAddressesAreRestored(t *testing.T) {
	for class, want := range map[string]int{fakeLoadBalancerClass: 1, "example.com/real": 0} {
		erased := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "run", Name: "web"},
			Spec: corev1.ServiceSpec{LoadBalancerClass: &class}}
		known := erased.DeepCopy()
		known.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "192.0.2.1"}}
		s := &Session{api: fake.NewSimpleClientset(erased),
			layout: layout{namespace: "run", services: map[string]*corev1.Service{"web": known}}}
		s.restoreFakeAddresses(t.Context())
		now, err := s.api.CoreV1().Services("run").Get(t.Context(), "web", metav1.GetOptions{})
		if err != nil || len(now.Status.LoadBalancer.Ingress) != want {
			t.Errorf("class %s: got %v, %v", class, now.Status, err)
		}
	}
}
