package source_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/ingress"
)

const standardMap = "ingress-nginx/ingress-nginx-controller"

type keys = map[string]string

// takeover is a cluster with one Ingress of a class that is taken over.
type takeover struct {
	class       string // nginx if it is empty
	object      *networkingv1.IngressClass
	flag        string
	trusts      bool // some proxy in front
	annotations keys
	maps        []*corev1.ConfigMap
}

// controllerMap has the labels of the Helm chart if it has a release.
func controllerMap(name, release string, data keys) *corev1.ConfigMap {
	namespace, name, _ := strings.Cut(name, "/")
	m := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Data: data}
	if release != "" {
		m.Labels = keys{"app.kubernetes.io/component": "controller", "app.kubernetes.io/instance": release,
			"helm.sh/chart": "ingress-nginx-4.15.1"}
	}
	return m
}

func helmClass(name, controller, namespace, release string) *networkingv1.IngressClass {
	return &networkingv1.IngressClass{Spec: networkingv1.IngressClassSpec{Controller: controller},
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: keys{"app.kubernetes.io/instance": release},
			Annotations: keys{"meta.helm.sh/release-namespace": namespace}}}
}

func (c takeover) start() *source.Builder {
	if c.class == "" {
		c.class = "nginx"
	}
	i := &networkingv1.Ingress{Spec: networkingv1.IngressSpec{IngressClassName: &c.class},
		ObjectMeta: metav1.ObjectMeta{Namespace: site.Namespace, Name: site.Name, Annotations: keys{}}}
	for name, value := range c.annotations {
		i.Annotations["nginx.ingress.kubernetes.io/"+name] = value
	}
	b := complete()
	b.Update(func(b *source.Batch) {
		b.Restrictions.TakeOverClass, b.Restrictions.TakeOverConfigMap, b.Restrictions.TrustsProxies = c.class,
			c.flag, c.trusts
		b.IngressClasses.Replace(nil)
		if c.object != nil {
			b.IngressClasses.Set(source.ConvertIngressClass(c.object))
		}
		b.Secrets.Replace(nil)
		b.Ingresses.Replace([]*model.Ingress{ingress.Convert(i)})
	})
	return b
}

// listMaps gives the Builder the ConfigMaps that it asks for, and describes the protection of the Ingress.
func listMaps(b *source.Builder, maps ...*corev1.ConfigMap) string {
	b.Update(func(b *source.Batch) {
		for _, q := range b.Restrictions.NginxConfigMapQueries() {
			var all []*source.NginxConfigMap
			matches, _ := q.Matcher()
			for _, m := range maps {
				if matches(m) {
					all = append(all, source.ConvertNginxConfigMap(m))
				}
			}
			b.NginxConfigMaps(q).Replace(all)
		}
	})
	i := b.Current().Ingress(site)
	if i.Protection().IsRequested() {
		return fmt.Sprint("closed ", i.Protection().Annotations, i.Protection().ConfigMapReasons)
	}
	return strings.Join(i.Policy().Attributes(), " ")
}

// check compares with the attributes of an open Ingress, or with "closed" and a part of the reason.
func (c takeover) check(t *testing.T, name, want string) {
	t.Helper()
	got := listMaps(c.start(), c.maps...)
	if reason, closed := strings.CutPrefix(want, "closed "); got != want &&
		!(closed && strings.HasPrefix(got, "closed ") && strings.Contains(got, reason)) {
		t.Errorf("%s: %q, want %q", name, got, want)
	}
}

func TestTheConfigMapOfIngressNginxProtects(t *testing.T) {
	const office, other, auth = "192.0.2.0/24", "198.51.100.0/24", "http://auth.sso.svc/check"
	for _, c := range []struct {
		data, annotations keys
		want              string
	}{
		{keys{"whitelist-source-range": office + ",\r\n"}, nil, "allow=" + office},
		{keys{"whitelist-source-range": office}, keys{"allowlist-source-range": other}, "allow=" + other},
		{keys{"whitelist-source-range": office}, keys{"denylist-source-range": other}, "allow=" + office + " deny=" + other},
		{keys{"whitelist-source-range": ""}, nil, ""},
		{keys{"whitelist-source-range": "office"}, nil, "closed whitelist-source-range"},
		{keys{"whitelist-source-range": "office"}, keys{"whitelist-source-range": other}, "allow=" + other},
		{keys{"denylist-source-range": office}, nil, "deny=" + office},
		{keys{"denylist-source-range": office}, keys{"denylist-source-range": other}, "deny=" + other},
		{keys{"block-cidrs": office}, keys{"denylist-source-range": other}, "deny=" + other + "," + office},
		{keys{"block-cidrs": "all"}, nil, "closed block-cidrs"},
		{keys{"block-user-agents": "~^(?!Mozilla)"}, nil, "closed block-user-agents"},
		{keys{"global-auth-url": auth}, nil, "auth=external"},
		{keys{"global-auth-url": auth}, keys{"enable-global-auth": "true"}, "auth=external"},
		{keys{"global-auth-url": auth}, keys{"enable-global-auth": "no"}, "auth=external"},
		{keys{"global-auth-url": auth}, keys{"enable-global-auth": "false"}, ""},
		{keys{"global-auth-url": auth, "whitelist-source-range": office}, keys{"satisfy": "any"},
			"allow=" + office + " auth=external satisfy=any"},
		{keys{"global-auth-url": auth, "whitelist-source-range": office}, keys{"satisfy": "any\n"},
			"allow=" + office + " auth=external"},
		{keys{"global-auth-url": "auth.sso"}, nil, "closed global-auth-url"},
		{keys{"global-auth-url": "auth.sso"}, keys{"auth-url": auth}, "auth=external"},
		{keys{"global-auth-url": auth, "global-auth-snippet": "deny all;"}, nil, "closed global-auth-snippet"},
		{keys{"enable-modsecurity": "true"}, nil, "closed enable-modsecurity"},
		{keys{"enable-modsecurity": "true"}, keys{"enable-modsecurity": "false"}, ""},
		{keys{"enable-modsecurity": "false", "use-gzip": "true"}, nil, ""},
		{keys{"server-snippet": "auth_request /check;"}, nil, "closed server-snippet"},
		{keys{"location-snippet": "auth_request /check;"}, nil, "closed location-snippet"},
		{keys{"location-snippet": "deny 192.0.2.1;"}, nil, "deny=192.0.2.1/32"},
		{keys{"whitelist-source-range": office}, keys{"configuration-snippet": "allow " + other + "; deny all;"},
			"allow=" + office},
		{keys{"denylist-source-range": office}, keys{"configuration-snippet": "deny " + other + ";"},
			"deny=" + office + "," + other},
		{keys{"http-snippet": "auth_request /check;"}, nil, "closed http-snippet"},
		{keys{"http-snippet": "map $a $b {\n default 0;\n}\nlimit_req_zone $b zone=z:1m rate=1r/s;"}, nil, ""},
	} {
		takeover{annotations: c.annotations, maps: []*corev1.ConfigMap{controllerMap(standardMap, "", c.data)}}.
			check(t, fmt.Sprint(c.data, c.annotations), c.want)
	}
}

func TestWhichConfigMapCounts(t *testing.T) {
	office, other := keys{"whitelist-source-range": "192.0.2.0/24"}, keys{"global-auth-url": "http://tenant.example"}
	const protects = "allow=192.0.2.0/24"
	type maps = []*corev1.ConfigMap
	standard, helm := controllerMap(standardMap, "", office), controllerMap("edge/inner-controller", "inner", office)
	tenants := controllerMap("tenant/ingress-nginx-controller", "inner", other)
	inner := helmClass("inner", "k8s.io/inner", "edge", "inner")
	for name, c := range map[string]struct {
		takeover
		want string
	}{
		"none":            {takeover{}, ""},
		"old manifests":   {takeover{maps: maps{controllerMap("ingress-nginx/nginx-configuration", "", office)}}, protects},
		"RKE2":            {takeover{maps: maps{controllerMap("kube-system/rke2-controller", "rke2", office)}}, protects},
		"a tenant's copy": {takeover{maps: maps{standard, tenants}}, protects},
		"only a tenant's": {takeover{maps: maps{tenants}}, "closed tenant/ingress-nginx-controller (global-auth-url)"},
		"Helm":            {takeover{class: "inner", object: inner, maps: maps{helm, standard, tenants}}, protects},
		"Helm, no class": {takeover{class: "inner", maps: maps{helm, controllerMap(standardMap, "", nil)}},
			"closed edge/"},
		"other release": {takeover{class: "inner", object: inner, maps: maps{controllerMap("edge/x", "x", office)}}, ""},
		"a class from elsewhere": {takeover{object: helmClass("nginx", "k8s.io/ingress-nginx", "", "platform"),
			maps: maps{controllerMap(standardMap, "x", office)}}, "closed " + standardMap},
		"its own name": {takeover{object: helmClass("nginx", "example.com/in", "", ""), maps: maps{standard}}, protects},
		"a name with that of another": {takeover{object: helmClass("nginx", "k8s.io/ingress-nginx-hongkong", "", ""),
			maps: maps{standard}}, protects},
		"two that fit": {takeover{class: "x", maps: maps{standard, controllerMap("ingress-nginx/b", "", other)}},
			"closed /b"},
		"other controller": {takeover{class: "t", object: helmClass("t", "traefik.io/c", "", ""), maps: maps{standard}}, ""},
		"minato's class": {takeover{object: helmClass("nginx", model.IngressController, "", ""),
			maps: maps{standard}}, ""},
		"named":          {takeover{flag: "nginx=a/b", maps: maps{controllerMap("a/b", "", office), tenants}}, protects},
		"named, missing": {takeover{flag: "a/b", maps: maps{standard}}, "closed there is no ConfigMap a/b"},
		"named, invalid": {takeover{flag: "A/b"}, "closed there is no ConfigMap A/b"},
		"named none":     {takeover{flag: "none", maps: maps{standard}}, ""},
	} {
		c.check(t, name, c.want)
	}
}

func TestIngressesFollowTheConfigMapOfIngressNginx(t *testing.T) {
	b := takeover{}.start()
	if s := b.Current(); s.IngressesSynced || !s.Ingress(site).Protection().IsRequested() {
		t.Error("the Ingress is served before the ConfigMap is known")
	}
	if got := listMaps(b); got != "" || !b.Current().IngressesSynced {
		t.Errorf("without a ConfigMap: %q, known %t", got, b.Current().IngressesSynced)
	}
	const protects = "deny=192.0.2.0/24"
	if got := listMaps(b, controllerMap(standardMap, "", keys{"block-cidrs": "192.0.2.0/24"})); got != protects {
		t.Errorf("with a new ConfigMap: %q", got)
	}
	got := listMaps(b)
	warnings := fmt.Sprint(b.Current().Ingress(site).Findings)
	if got != protects || !strings.Contains(warnings, "is gone") {
		t.Errorf("after its deletion: %q, warnings %s", got, warnings)
	}
	if got := listMaps(b, controllerMap(standardMap, "", nil)) + listMaps(b); got != "" {
		t.Errorf("after its key was removed: %q", got)
	}
}

func TestOtherConfigMapsChangeNoIngress(t *testing.T) {
	b, standard := takeover{}.start(), controllerMap(standardMap, "", keys{"block-cidrs": "192.0.2.0/24"})
	listMaps(b, standard)
	before := b.Current().Ingress(site)
	listMaps(b, standard, controllerMap("team/operator", "operator", keys{"level": "debug"}))
	if b.Current().Ingress(site) != before {
		t.Error("the Ingress was written again")
	}
}

func TestTheFieldChoosesTheControllerIfTheAnnotationNamesAnotherClass(t *testing.T) {
	for _, c := range []struct{ takenOver, controller, want string }{
		{"nginx", "k8s.io/inner", `ingress-nginx follows spec.ingressClassName "inner"`},
		{"nginx,inner", "k8s.io/inner", "allow=192.0.2.0/24"},
		{"nginx", model.IngressController, "deny=198.51.100.0/24"},
	} {
		field := "inner"
		i := &networkingv1.Ingress{Spec: networkingv1.IngressSpec{IngressClassName: &field}, ObjectMeta: metav1.ObjectMeta{
			Namespace: site.Namespace, Name: site.Name, Annotations: keys{"kubernetes.io/ingress.class": "nginx"}}}
		maps := []*corev1.ConfigMap{controllerMap(standardMap, "", keys{"block-cidrs": "198.51.100.0/24"}),
			controllerMap("edge/inner-controller", "inner", keys{"whitelist-source-range": "192.0.2.0/24"})}
		b := complete()
		b.Update(func(b *source.Batch) {
			b.Restrictions.TakeOverClass = c.takenOver
			b.IngressClasses.Replace(nil)
			b.Secrets.Replace(nil)
			b.Ingresses.Replace([]*model.Ingress{ingress.Convert(i)})
		})
		listMaps(b, maps...)
		b.Update(func(b *source.Batch) {
			b.IngressClasses.Set(source.ConvertIngressClass(helmClass(field, c.controller, "edge", "inner")))
		})
		if got := listMaps(b, maps...); !strings.Contains(got, c.want) {
			t.Errorf("%+v: %q", c, got)
		}
	}
}

func TestALineBreakExemptsNoPathFromAuthentication(t *testing.T) {
	b := takeover{}.start()
	listMaps(b, controllerMap(standardMap, "", keys{"no-auth-locations": "/a, /b\n"}))
	if got := b.Current().Ingress(site).TakenOverConfig.NoAuthPrefixes; !slices.Equal(got, []string{"/a", "/b\n"}) {
		t.Errorf("%q", got)
	}
}

func TestEveryNameOfASecretAsksForClientCertificates(t *testing.T) {
	for _, name := range []string{"shop/ca", "none", "off"} {
		b := takeover{annotations: keys{"auth-tls-secret": name}}.start()
		if !b.Current().Ingress(site).ServerSettings.RequiresClientCertificate {
			t.Errorf("%s does not", name)
		}
	}
}

func TestListsOfAddressesThatAnyClientCanPassAreReported(t *testing.T) {
	list := keys{"allowlist-source-range": "10.0.0.0/8"}
	for _, c := range []struct {
		takeover
		want bool
	}{{takeover{annotations: list}, true}, {takeover{annotations: list, trusts: true}, false}, {takeover{}, false}} {
		b := c.start()
		listMaps(b, controllerMap(standardMap, "", keys{"use-forwarded-headers": "true"}))
		if got := fmt.Sprint(b.Current().Ingress(site).Findings); strings.Contains(got, "proxy-real-ip-cidr") != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
