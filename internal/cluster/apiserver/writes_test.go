package apiserver_test

import (
	"fmt"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/test/kit/apiservertest"
)

func TestATrackerThatHasAwaitedTheLastWriteHasEveryObject(t *testing.T) {
	s := apiservertest.Start(t, t.TempDir())
	client, ctx := apiservertest.Client(t, s), t.Context()
	meta, create := metav1.ObjectMeta{Name: "o"}, metav1.CreateOptions{}
	wrote := func(group, resource string, o metav1.Object, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(s.LastWriteRevision(group, resource)); got != o.GetResourceVersion() {
			t.Errorf("the last write to %s is %s, want %s", resource, got, o.GetResourceVersion())
		}
	}
	namespace, err := client.CoreV1().Namespaces().Create(ctx, &corev1.Namespace{ObjectMeta: meta}, create)
	wrote("", "namespaces", namespace, err)
	policies, api := kube.TrackPolicies(func() {}), client.NetworkingV1().NetworkPolicies("o")
	go policies.Run(ctx, client)
	for i := range 40 {
		if i%2 == 0 {
			policy, err := api.Create(ctx, &networkingv1.NetworkPolicy{ObjectMeta: meta}, create)
			wrote(networkingv1.GroupName, "networkpolicies", policy, err)
		} else if err := api.Delete(ctx, "o", metav1.DeleteOptions{}); err != nil {
			t.Fatal(err)
		}
		if i == 2 { // another resource of the group must not make it wait
			if _, err := client.NetworkingV1().IngressClasses().Create(ctx, &networkingv1.IngressClass{ObjectMeta: meta,
				Spec: networkingv1.IngressClassSpec{Controller: "example.com/none"}}, create); err != nil {
				t.Fatal(err)
			}
		}
		err := policies.WaitForSync(ctx, s.LastWriteRevision)
		if has := policies.Get(model.ObjectName{Namespace: "o", Name: "o"}) != nil; err != nil || has != (i%2 == 0) {
			t.Fatalf("after write %d, the tracker has the policy: %t; %v", i, has, err)
		}
	}
}
