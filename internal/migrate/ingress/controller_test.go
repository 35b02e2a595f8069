package ingress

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
		i.Annotations[nginx.AnnotationPrefix+annotations[n]] = annotations[n+1]
	}
	return i
}

// verdict returns the result for Ingress shop/site, and the whole report.
func verdict(t *testing.T, client *fake.Clientset, policy model.IngressPolicy) (result, report string) {
	t.Helper()
	m, err := Check(t.Context(), client, policy)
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
		{objects: all{site, config("use-geoip2", "true")}, want: Works, says: "differs  key use-geoip2 of"},
		{objects: all{site, config("worker-processes", "4")}, want: Works, says: "have no effect: worker-processes"},
		{objects: all{onSite("shop", "site", "/", "allowlist-source-range", office),
			config("use-forwarded-headers", "true")}, want: Works, says: "any client can pass its lists"},
		{objects: unusual, want: Works, says: "take-over-configmap: edge/settings"},
		{objects: append(all{config("use-gzip", "true")}, unusual...), want: Works, says: "configmap=nginx=edge/settings"},
		{objects: all{classless}, want: Differs, says: "set spec.ingressClassName"},
		{objects: all{site, internal}, want: Works, says: "take-over-class: internal\n"},
		{objects: all{both, &networkingv1.IngressClass{ObjectMeta: metav1.ObjectMeta{Name: "nginx"}}}, want: Works,
			says: "take-over-class: nginx,public\n"},
		{objects: unusual[:2], policy: model.IngressPolicy{TakeOverConfigMap: "edge/settings"}, want: Works,
			says: "block-cidrs"},
		{objects: all{site}, policy: model.IngressPolicy{TakeOverConfigMap: "edge/gone"}, want: Closed,
			says: "there is no ConfigMap edge/gone"},
		{objects: all{site, &corev1.Service{ObjectMeta: standard, Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeLoadBalancer, LoadBalancerSourceRanges: []string{office}}}},
			want: Works, says: "loadBalancerSourceRanges:\n        - " + office},
		{objects: all{site, mutual}, want: Closed, says: "share-hosts: true"},
		{objects: all{onSite("shop", "site", "/", "auth-type", "basic", "auth-secret", "users")}, want: Closed,
			says: "Secret users (there is no such Secret)"},
		{objects: all{site, mutual}, policy: model.IngressPolicy{ShareHosts: true}, want: Closed,
			says: "of Ingress team/mutual"},
		{objects: all{onSite("shop", "site", "/", "allowlist-source-range", "")}, want: Closed, says: "it has no address"},
		{objects: all{onSite("shop", "site", `/a\Kb`, "use-regex", "true", "configuration-snippet", "return 403;")},
			want: Closed, says: "an expression that minato does not support"},
		{objects: all{onSite("shop", "site", "/api", "allowlist-source-range", office),
			onSite("shop", "all", "/(.*)", "rewrite-target", "/$1")}, want: Differs, says: `hides the protected path "/api"`},
	} {
		client := cluster()
		for _, o := range c.objects {
			err := client.Tracker().Add(o)
			if class, ok := o.(*networkingv1.IngressClass); ok && apierrors.IsAlreadyExists(err) {
				_, err = client.NetworkingV1().IngressClasses().Update(t.Context(), class, metav1.UpdateOptions{})
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		if got, report := verdict(t, client, c.policy); got != c.want || !strings.Contains(report, c.says) {
			t.Errorf("%s, want %s and %q in\n%s", got, c.want, c.says, report)
		}
	}
}

func TestNothingWorksForSureIfTheConfigMapMayNotBeRead(t *testing.T) {
	client := cluster()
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

func TestTheReportSaysWhatTheAccountMayNotRead(t *testing.T) {
	for resource, want := range map[string]struct {
		lossless bool
		notRead  string
	}{
		"secrets":     {true, "Secret shop/users: not allowed for this account"},
		"deployments": {true, "deployments: not allowed for this account"},
		"pods":        {false, "pods: not allowed for this account"},
	} {
		client := fake.NewClientset(onSite("shop", "site", "/", "auth-type", "basic", "auth-secret", "users"),
			&corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "users"},
				Data: map[string][]byte{"auth": []byte("ann:{PLAIN}secret")}})
		client.PrependReactor("*", resource, func(clienttesting.Action) (bool, runtime.Object, error) {
			return true, nil, apierrors.NewForbidden(corev1.Resource(resource), "", errors.New("no right"))
		})
		m, err := Check(t.Context(), client, model.IngressPolicy{})
		if err != nil || m.IsLossless() != want.lossless || strings.Join(m.UnreadObjects, "\n") != want.notRead {
			t.Errorf("without %s: %v, %+v", resource, err, m)
		}
		for _, a := range client.Actions() {
			if verb := a.GetVerb(); verb != "get" && (verb != "list" || a.GetResource().Resource == "secrets") {
				t.Errorf("it does more than it must: %s %s", verb, a.GetResource().Resource)
			}
		}
	}
}

func TestAFailureOfTheAPIIsNoResult(t *testing.T) {
	client := fake.NewClientset(onSite("shop", "site", "/", "auth-type", "basic", "auth-secret", "users"))
	client.PrependReactor("get", "secrets", func(clienttesting.Action) (bool, runtime.Object, error) {
		return true, nil, errors.New("timeout")
	})
	if _, err := Check(t.Context(), client, model.IngressPolicy{}); err == nil ||
		err.Error() != "read Secret shop/users: timeout" {
		t.Errorf("got %v", err)
	}
}

func TestSettingsThatIngressNginxSharesByTheServiceDiffer(t *testing.T) {
	cookie := func(name string) []string { return []string{"affinity", "cookie", "session-cookie-name", name} }
	canary := onSite("shop", "c", "/b", "canary", "true")
	canary.Spec.Rules[0].HTTP.Paths[0].Backend.Service.Name = "web-canary"
	for name, c := range map[string]struct {
		others []*networkingv1.Ingress
		want   string
	}{
		"no cookie":       {[]*networkingv1.Ingress{onSite("shop", "b", "/b")}, Works},
		"the same cookie": {[]*networkingv1.Ingress{onSite("shop", "b", "/b", cookie("a")...)}, Works},
		"another cookie":  {[]*networkingv1.Ingress{onSite("shop", "b", "/b", cookie("b")...)}, Differs},

		"a canary of another path": {[]*networkingv1.Ingress{onSite("shop", "b", "/b"), canary}, Differs},
		"a canary that names the main Service": {[]*networkingv1.Ingress{onSite("shop", "b", "/b"),
			onSite("shop", "c", "/b", "canary", "true")}, Works},
	} {
		client := cluster()
		for _, i := range append(c.others, onSite("shop", "site", "/", cookie("a")...)) {
			if err := client.Tracker().Add(i); err != nil {
				t.Fatal(err)
			}
		}
		if got, report := verdict(t, client, model.IngressPolicy{}); got != c.want {
			t.Errorf("%s: got %s, want %s:\n%s", name, got, c.want, report)
		}
	}
}
