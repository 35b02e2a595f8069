package controllers_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"minato/test/kit/apiservertest"
)

// The steps are those of upstream's spec "should handle load balancer cleanup finalizer for service".
func TestLoadBalancersHaveACleanupFinalizer(t *testing.T) {
	_, client := start(t)
	services := client.CoreV1().Services("default")
	has := func(name string, want ...string) {
		t.Helper()
		apiservertest.Eventually(t, func(ctx context.Context) string {
			s, err := services.Get(ctx, name, metav1.GetOptions{})
			slices.Sort(s.Finalizers)
			if err != nil || !slices.Equal(s.Finalizers, want) {
				return fmt.Sprintf("%s has the finalizers %q, want %q, error %v", name, s.Finalizers, want, err)
			}
			return ""
		})
	}
	gone := func(name string) {
		t.Helper()
		if err := services.Delete(t.Context(), name, metav1.DeleteOptions{}); err != nil {
			t.Fatal(err)
		}
		apiservertest.Eventually(t, func(ctx context.Context) string {
			if _, err := services.Get(ctx, name, metav1.GetOptions{}); !apierrors.IsNotFound(err) {
				return fmt.Sprintf("%s is still there, error %v", name, err)
			}
			return ""
		})
	}
	change := func(name, patch string) {
		t.Helper()
		if _, err := services.Patch(t.Context(), name, types.MergePatchType, []byte(patch),
			metav1.PatchOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	create := func(name string, kind corev1.ServiceType, class *string, finalizers ...string) {
		t.Helper()
		s := &corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Name: name, Finalizers: finalizers},
			Spec:       corev1.ServiceSpec{Type: kind, LoadBalancerClass: class, Ports: []corev1.ServicePort{{Port: 80}}},
		}
		if _, err := services.Create(t.Context(), s, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	const cleanup, other, class = "service.kubernetes.io/load-balancer-cleanup", "example.com/other", "example.com/class"

	create("web", corev1.ServiceTypeLoadBalancer, nil, other)
	has("web", other, cleanup)
	change("web", `{"spec": {"type": "ClusterIP"}}`)
	has("web", other)
	change("web", `{"spec": {"type": "LoadBalancer"}, "metadata": {"finalizers": null}}`)
	has("web", cleanup)
	gone("web")

	// Left behind by another controller.
	create("restored", corev1.ServiceTypeClusterIP, nil, cleanup)
	has("restored")
	of := class
	create("classed", corev1.ServiceTypeLoadBalancer, &of, cleanup)
	gone("classed")
}
