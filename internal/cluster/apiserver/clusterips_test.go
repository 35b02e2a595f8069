package apiserver

import (
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/kubernetes/pkg/registry/core/service/ipallocator"
)

func TestANewAddressIsRepairedLate(t *testing.T) {
	t.Parallel()
	leaked := &networkingv1.IPAddress{ObjectMeta: metav1.ObjectMeta{Name: "10.96.0.9",
		Labels: map[string]string{networkingv1.LabelManagedBy: ipallocator.ControllerName}},
		Spec: networkingv1.IPAddressSpec{ParentRef: &networkingv1.ParentReference{Resource: "services", Name: "gone"}}}
	client := fake.NewClientset(&networkingv1.ServiceCIDR{ObjectMeta: metav1.ObjectMeta{Name: "kubernetes"}}, leaked)
	addresses := client.NetworkingV1().IPAddresses()
	awaitRelease := func() {
		t.Helper()
		for deadline := time.Now().Add(2 * time.Minute); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
			if _, err := addresses.Get(t.Context(), leaked.Name, metav1.GetOptions{}); err != nil {
				return
			}
		}
		t.Fatalf("%s was not released", leaked.Name)
	}
	s := &Server{client: client, informers: informers.NewSharedInformerFactory(client, 0)}
	s.repairClusterIPs(t.Context())
	s.informers.Start(t.Context().Done())
	awaitRelease() // by the first pass

	began := time.Now()
	leaked.Name = "10.96.0.10"
	if _, err := addresses.Create(t.Context(), leaked, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	if awaitRelease(); time.Since(began) < serviceCreationDelay {
		t.Errorf("the repair has seen the address after %v", time.Since(began))
	}
}
