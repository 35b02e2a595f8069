package inventory

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"

	"minato/internal/source/nginx"
)

func TestNoSecretIsRequested(t *testing.T) {
	client := fake.NewSimpleClientset(
		&networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: "nginx"},
			Spec: networkingv1.IngressClassSpec{Controller: "k8s.io/ingress-nginx"}},
		&networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "web",
			Annotations: map[string]string{nginx.AnnotationPrefix + "auth-type": "basic",
				nginx.AnnotationPrefix + "auth-secret": "users"}},
			Spec: networkingv1.IngressSpec{IngressClassName: new("nginx"), TLS: []networkingv1.IngressTLS{{SecretName: "a"}}}})
	i, err := FromCluster(t.Context(), client, nil)
	if err != nil || !i.Snapshot.IngressesSynced {
		t.Fatal(i, err)
	}
	for _, a := range client.Actions() {
		if a.GetResource().Resource == "secrets" {
			t.Errorf("the request %s secrets was sent", a.GetVerb())
		}
	}
}

func TestAnObjectThatIsTooLargeIsNamed(t *testing.T) {
	i, err := FromObjects(t.Context(),
		[]Object{&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "web"},
			Spec: corev1.ServiceSpec{Ports: make([]corev1.ServicePort, 2000), ExternalIPs: make([]string, 2000)}}}, nil)
	if err != nil || len(i.SkippedObjects) != 1 || !strings.Contains(i.SkippedObjects[0], "Service shop/web") {
		t.Errorf("got %q, %v", i.SkippedObjects, err)
	}
}
