package remote

import (
	"errors"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// onSite returns an Ingress for a path of one host. annotations are names and values in turns.
func onSite(namespace, name, path string, annotations ...string) *networkingv1.Ingress {
	class, kind := "nginx", networkingv1.PathTypeImplementationSpecific
	rule := networkingv1.IngressRule{Host: "site.example.com"}
	rule.HTTP = &networkingv1.HTTPIngressRuleValue{Paths: []networkingv1.HTTPIngressPath{{Path: path, PathType: &kind,
		Backend: networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{Name: "web",
			Port: networkingv1.ServiceBackendPort{Number: 80}}}}}}
	i := &networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name,
		Annotations: map[string]string{}},
		Spec: networkingv1.IngressSpec{IngressClassName: &class, Rules: []networkingv1.IngressRule{rule}}}
	for n := 0; n < len(annotations); n += 2 {
		i.Annotations[nginx.Prefix+annotations[n]] = annotations[n+1]
	}
	return i
}

// verdict returns the result for Ingress shop/site, and the whole report.
func verdict(t *testing.T, client *fake.Clientset, policy model.IngressPolicy) (result, report string) {
	t.Helper()
	m, err := migrate(t.Context(), client, policy)
	if err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	if err := m.WriteText(&text); err != nil {
		t.Fatal(err)
	}
	for _, c := range m.Ingresses {
		if c.Ingress == "shop/site" {
			result = c.Result
		}
	}
	return result, text.String()
}

func TestVerdictsAboutProtection(t *testing.T) {
	type all = []runtime.Object
	const office = "192.0.2.0/24"
	standard := metav1.ObjectMeta{Namespace: "ingress-nginx", Name: "ingress-nginx-controller"}
	config := func(key, value string) *corev1.ConfigMap {
		return &corev1.ConfigMap{ObjectMeta: standard, Data: map[string]string{key: value}}
	}
	site, mutual := onSite("shop", "site", "/"), onSite("team", "mutual", "/team", "auth-tls-secret", "else/ca")
	mutual.CreationTimestamp = metav1.Unix(1, 0)
	internal, both := onSite("shop", "internal", "/internal"), onSite("shop", "site", "/")
	*internal.Spec.IngressClassName, both.Annotations["kubernetes.io/ingress.class"] = "internal", "public"
	classless := onSite("shop", "site", "/")
	classless.Spec.IngressClassName = nil
	own := metav1.ObjectMeta{Namespace: "edge", Name: "settings"}
	unusual := all{site, &corev1.ConfigMap{ObjectMeta: own, Data: map[string]string{"block-cidrs": office}},
		&corev1.Pod{ObjectMeta: own, Spec: corev1.PodSpec{Containers: []corev1.Container{
			{Args: []string{"/nginx-ingress-controller", "--configmap=$(POD_NAMESPACE)/settings"}}}}}}
	for _, c := range []struct {
		objects    all
		policy     model.IngressPolicy
		want, says string
	}{
		{objects: all{site}, want: Works, says: `class "nginx" has no known ConfigMap`},
		{objects: all{site, config("whitelist-source-range", office)}, want: Works,
			says: "keys protect Ingresses: whitelist-source-range"},
		{objects: all{site, config("enable-modsecurity", "true")}, want: Closed, says: "enable-modsecurity"},
		{objects: all{site, config("worker-processes", "2")}, want: Works, says: "have no effect: worker-processes"},
		{objects: all{site, config("use-forwarded-headers", "true")}, want: Works, says: "use-forwarded-headers of"},
		{objects: all{onSite("shop", "site", "/", "allowlist-source-range", office), config("use-forwarded-headers", "true")},
			want: Differs, says: "start minato with --trusted-proxies"},
		{objects: unusual, want: Differs, says: "--take-over-configmap CLASS=edge/settings"},
		{objects: append(all{config("use-gzip", "true")}, unusual...), want: Differs, says: "CLASS=edge/settings"},
		{objects: all{classless}, want: Differs, says: "set spec.ingressClassName"},
		{objects: all{site, internal}, want: Works, says: "all its classes at the same addresses"},
		{objects: all{both, &networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: "nginx"}}}, want: Differs,
			says: `ingress-nginx follows spec.ingressClassName "nginx"`},
		{objects: unusual, policy: model.IngressPolicy{TakeOverConfigMap: "edge/settings"}, want: Works, says: "block-cidrs"},
		{objects: all{site, &corev1.Service{ObjectMeta: standard, Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeLoadBalancer, LoadBalancerSourceRanges: []string{office}}}},
			want: Differs, says: "give Service kube-system/minato-ingress the same"},
		{objects: all{site, mutual}, want: Differs, says: "they and their protection have no effect"},
		{objects: all{site, mutual}, policy: model.IngressPolicy{ShareHosts: true}, want: Closed,
			says: "of Ingress team/mutual"},
		{objects: all{onSite("shop", "site", "/", "allowlist-source-range", "")}, want: Closed, says: "it has no address"},
		{objects: all{onSite("shop", "site", `/a\Kb`, "use-regex", "true", "configuration-snippet", "return 403;")},
			want: Closed, says: "an expression that minato does not support"},
		{objects: all{onSite("shop", "site", "/api", "allowlist-source-range", office),
			onSite("shop", "all", "/(.*)", "rewrite-target", "/$1")}, want: Works, says: `hides the protected path "/api"`},
	} {
		client := cluster(t)
		for _, o := range c.objects {
			if err := client.Tracker().Add(o); err != nil {
				t.Fatal(err)
			}
		}
		if got, report := verdict(t, client, c.policy); got != c.want || !strings.Contains(report, c.says) {
			t.Errorf("%s, want %s and %q in\n%s", got, c.want, c.says, report)
		}
	}
}

func TestNothingWorksForSureIfTheConfigMapMayNotBeRead(t *testing.T) {
	client := cluster(t)
	if err := client.Tracker().Add(onSite("shop", "site", "/")); err != nil {
		t.Fatal(err)
	}
	client.PrependReactor("list", "configmaps", func(clienttesting.Action) (bool, runtime.Object, error) {
		return true, nil, apierrors.NewForbidden(corev1.Resource("configmaps"), "", errors.New("no right"))
	})
	if got, report := verdict(t, client, model.IngressPolicy{}); got != Differs || !strings.Contains(report, "no right") {
		t.Errorf("%s in\n%s", got, report)
	}
}
