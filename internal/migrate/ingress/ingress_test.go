package ingress

import (
	"bytes"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// cluster has the Service shop/web and the class nginx.
func cluster() *fake.Clientset {
	return fake.NewClientset(&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "web"},
		Spec: corev1.ServiceSpec{ClusterIP: "10.96.0.5", Ports: []corev1.ServicePort{{Port: 80}}}},
		&networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: "nginx"},
			Spec: networkingv1.IngressClassSpec{Controller: "k8s.io/ingress-nginx"}})
}

func TestChecksTheIngressesOfACluster(t *testing.T) {
	client := cluster()
	class, prefix := "nginx", networkingv1.PathTypePrefix
	for name, annotations := range map[string]map[string]string{
		"plain": nil, "rewritten": {"rewrite-target": "/"}, "passed": {"ssl-passthrough": "true"},
		"mirrored": {"mirror-target": "https://copy.example.com"}, "headers": {"custom-headers": "shop/missing"},
		"cors":      {"enable-cors": "true", "cors-allow-headers": "*"},
		"branded":   {"custom-http-errors": "404"},
		"certified": {"auth-tls-secret": "other/ca"}, "mutual": {"auth-tls-secret": "shop/ca"},
		"unknown": {"hsts": "true"}, "invalid": {"proxy-read-timeout": "300s"}, // ingress-nginx ignores these too
		"ciphers": {"ssl-ciphers": "AES128-SHA"}, "huge": {"proxy-read-timeout": "9999999999"},
		"off": {"enable-opentelemetry": "false"}, "buffer": {"proxy-buffer-size": "16kb"}, "body": {"proxy-body-size": "8mb"},
	} {
		backend := networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{Name: "web",
			Port: networkingv1.ServiceBackendPort{Number: 80}}}
		rule := networkingv1.IngressRule{Host: name + ".example.com"}
		rule.HTTP = &networkingv1.HTTPIngressRuleValue{
			Paths: []networkingv1.HTTPIngressPath{{Path: "/", PathType: &prefix, Backend: backend}}}
		i := &networkingv1.Ingress{
			ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: name, Annotations: map[string]string{}},
			Spec:       networkingv1.IngressSpec{IngressClassName: &class, Rules: []networkingv1.IngressRule{rule}}}
		for key, value := range annotations {
			i.Annotations[nginx.AnnotationPrefix+key] = value
		}
		if _, err := client.NetworkingV1().Ingresses("shop").Create(t.Context(), i, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	foreign := &networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{Namespace: "team", Name: "taking",
		CreationTimestamp: metav1.Unix(1, 0)}, Spec: networkingv1.IngressSpec{IngressClassName: &class,
		Rules: []networkingv1.IngressRule{{Host: "rewritten.example.com"}}}}
	if _, err := client.NetworkingV1().Ingresses("team").Create(t.Context(), foreign, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	m, err := Check(t.Context(), client, model.IngressPolicy{})
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for _, c := range m.Ingresses {
		got[c.Ingress] = c.Result
	}
	for name, want := range map[string]string{
		"shop/plain": Works, "shop/rewritten": Works, "shop/passed": Works, "shop/mirrored": Works,
		"shop/unknown": Works, "shop/invalid": Works, "shop/ciphers": Differs, "shop/huge": Differs, "shop/off": Works,
		"shop/buffer": Works, "shop/body": Works, "shop/headers": Closed, "shop/cors": Differs,
		"shop/branded": Works, "shop/certified": Closed, "shop/mutual": Closed, "team/taking": Works,
	} {
		if got[name] != want {
			t.Errorf("%s: %s, want %s", name, got[name], want)
		}
	}
	var text bytes.Buffer
	if err := m.WriteText(&text); err != nil || !bytes.HasPrefix(text.Bytes(), []byte("closed   shop/certified")) {
		t.Errorf("%v\n%s", err, &text)
	}
	if !strings.Contains(text.String(), "ssl-passthrough has no effect without the flag") {
		t.Errorf("nothing says that passthrough needs a flag:\n%s", &text)
	}
}
