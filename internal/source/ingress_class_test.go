package source_test

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/ingress"
	annotations "minato/internal/source/nginx"
)

// adoption is a class that is taken over with flags and defaults, and one Ingress.
type adoption struct {
	class           string // nginx if it is empty
	flags, defaults string
	data            keys // of its ConfigMap; nil: it has none
	annotations     keys // with their prefixes
	edit            func(*networkingv1.Ingress)
}

func (a adoption) build(t *testing.T) *source.Builder {
	t.Helper()
	if a.class == "" {
		a.class = "nginx"
	}
	i := &networkingv1.Ingress{Spec: networkingv1.IngressSpec{IngressClassName: &a.class},
		ObjectMeta: metav1.ObjectMeta{Namespace: site.Namespace, Name: site.Name, Annotations: a.annotations}}
	if a.edit != nil {
		a.edit(i)
	}
	b := complete()
	b.Update(func(b *source.Batch) {
		b.Restrictions.TakeOverClass = a.class
		for _, err := range []error{b.Restrictions.AddTakeOverFlag(a.flags), b.Restrictions.AddTakeOverDefault(a.defaults)} {
			if err != nil {
				t.Fatal(err)
			}
		}
		b.IngressClasses.Replace(nil)
		b.Secrets.Replace(nil)
		b.Ingresses.Replace([]*model.Ingress{ingress.Convert(i)})
	})
	var all []*corev1.ConfigMap
	if a.data != nil {
		all = append(all, controllerMap(standardMap, "", a.data))
	}
	listMaps(b, all...)
	return b
}

// outcome describes how the Ingress is served.
func (a adoption) outcome(t *testing.T) string {
	t.Helper()
	switch i := a.build(t).Current().Ingress(site); {
	case !i.Served:
		return "not served"
	case i.Protection().IsRequested():
		return "closed"
	default:
		all := strings.Fields(strings.Join(i.Policy().Attributes(), " ") + " " + i.Policy().Upstream.String())
		return strings.Join(append([]string{"open"}, all...), " ")
	}
}

func TestAnAnnotationComesBeforeTheConfigMapAndThatBeforeADefault(t *testing.T) {
	const size, timeout = "proxy-body-size", "proxy-read-timeout"
	for _, c := range []struct {
		adoption
		want string
	}{
		{adoption{}, "open"},
		{adoption{defaults: size + "=1k"}, "open maxBody=1024"},
		{adoption{defaults: "nginx:" + size + "=2k\n" + size + "=1k"}, "open maxBody=2048"},
		{adoption{defaults: "other:" + size + "=2k"}, "open"},
		{adoption{defaults: size + "=1k", data: keys{size: "3k"}}, "open maxBody=3072"},
		{adoption{defaults: size + "=1k", data: keys{size: "0"}}, "open"},
		{adoption{data: keys{size: "3k"}, annotations: keys{nginx + size: "4k"}}, "open maxBody=4096"},
		{adoption{data: keys{size: "3k"}, annotations: keys{nginx + size: "0"}}, "open"},
		{adoption{data: keys{timeout: "120"}, annotations: keys{nginx + timeout: "300s"}}, "open readTimeout=2m0s"},
		{adoption{data: keys{"upstream-hash-by": "$host$client_ip"}}, "open hashBy=${host}-"},
		{adoption{data: keys{"upstream-hash-by": "$geoip2_city"}}, "open"},
	} {
		if got := c.outcome(t); got != c.want {
			t.Errorf("%+v: %q, want %q", c.adoption, got, c.want)
		}
	}
}

func TestOnlyAnnotationsThatIngressNginxHasReadCloseARoute(t *testing.T) {
	const middleware, old = "traefik.ingress.kubernetes.io/router.middlewares", "ingress.kubernetes.io/whitelist-source-range"
	for _, c := range []struct {
		adoption
		want string
	}{
		{adoption{annotations: keys{middleware: "auth"}}, "open"},
		{adoption{annotations: keys{"alb.ingress.kubernetes.io/auth-type": "oidc"}}, "open"},
		{adoption{annotations: keys{nginx + "enable-global-auth": "true"}}, "open"},
		{adoption{annotations: keys{nginx + "enable-owasp-core-rules": "true"}}, "open"},
		{adoption{annotations: keys{nginx + "enable-modsecurity": "true"}}, "closed"},
		// These classes may have had another controller.
		{adoption{class: "traefik", annotations: keys{middleware: "auth"}}, "closed"},
		{adoption{class: "public", annotations: keys{middleware: "auth"}}, "closed"},
		{adoption{class: "public", flags: "--enable-metrics", annotations: keys{middleware: "auth"}}, "open"},
		// This may be the prefix that the controller was started with.
		{adoption{annotations: keys{old: "192.0.2.0/24"}}, "closed"},
		{adoption{annotations: keys{old: "192.0.2.0/24", nginx + "ssl-redirect": "true"}}, "open"},
		{adoption{flags: "--annotations-prefix=nginx.ingress.kubernetes.io", annotations: keys{old: "192.0.2.0/24"}}, "open"},
		{adoption{flags: "--annotations-prefix=ingress.kubernetes.io",
			annotations: keys{old: "192.0.2.0/24", nginx + "proxy-body-size": "1k"}}, "open allow=192.0.2.0/24"},
	} {
		if got := c.outcome(t); got != c.want {
			t.Errorf("%+v: %q, want %q", c.adoption, got, c.want)
		}
	}
}

func TestTheFlagsOfIngressNginxChooseTheIngresses(t *testing.T) {
	classless := func(i *networkingv1.Ingress) { i.Spec.IngressClassName = nil }
	catchAll := func(i *networkingv1.Ingress) { i.Spec.DefaultBackend = &networkingv1.IngressBackend{} }
	for _, c := range []struct {
		adoption
		want string
	}{
		{adoption{edit: classless}, "not served"},
		{adoption{edit: classless, flags: "--watch-ingress-without-class", defaults: "proxy-body-size=1"}, "open maxBody=1"},
		{adoption{flags: "--watch-namespace=" + site.Namespace}, "open"},
		{adoption{flags: "--watch-namespace=other"}, "not served"},
		{adoption{flags: "--watch-namespace-selector=team=a"}, "closed"},
		{adoption{flags: "--disable-catch-all"}, "open"},
		{adoption{flags: "--disable-catch-all", edit: catchAll}, "not served"},
		{adoption{flags: "--disable-catch-all=false", edit: catchAll}, "open"},
		{adoption{flags: "--disable-catch-all=maybe", edit: catchAll}, "closed"},
	} {
		if got := c.outcome(t); got != c.want {
			t.Errorf("%+v: %q, want %q", c.adoption, got, c.want)
		}
	}
}

func TestASettingOfAClassWorksOrIsReported(t *testing.T) {
	for _, c := range []struct {
		adoption
		problem, ignored string
	}{
		{adoption: adoption{data: keys{"hsts": "false", "proxy-read-timeout": "5"}, flags: "--election-id=x\n--v=2"}},
		{adoption{data: keys{"worker-processes": "2", "enable-opentelemetry": "false"}}, "",
			"enable-opentelemetry worker-processes"},
		{adoption{data: keys{"enable-opentelemetry": "true"}}, "key enable-opentelemetry of ConfigMap", ""},
		{adoption{data: keys{"hsts-max-age": "1y"}}, `key hsts-max-age of ConfigMap ` + standardMap + ` is "1y"`, ""},
		{adoption{defaults: "limit-req-status-code=200"}, "key limit-req-status-code of --take-over-default", ""},
		{adoption{flags: "--enable-topology-aware-routing"}, "flag --enable-topology-aware-routing", ""},
		{adoption{flags: "--default-backend-service=errors"}, "flag --default-backend-service", ""},
		{adoption{flags: "--default-ssl-certificate=tls/all"}, "Secret tls/all", ""},
	} {
		class := c.build(t).Current().TakenOverConfig("nginx")
		problems := class.Findings.Texts()
		if got := fmt.Sprint(problems); !strings.Contains(got, c.problem) || (c.problem == "") != (len(problems) == 0) {
			t.Errorf("%+v has the problems %s, want %q", c.adoption, got, c.problem)
		}
		if got := strings.Join(class.IgnoredKeys, " "); got != c.ignored {
			t.Errorf("%+v ignores %q, want %q", c.adoption, got, c.ignored)
		}
	}
}

func TestAnInvalidRangeOfProxiesClosesOnlyIngressesWithLists(t *testing.T) {
	a := adoption{data: keys{"use-forwarded-headers": "true", "proxy-real-ip-cidr": "cloudflare"}}
	if got := a.outcome(t); got != "open" {
		t.Errorf("without a list: %s", got)
	}
	a.annotations = keys{nginx + "allowlist-source-range": "10.0.0.0/8"}
	if got := a.outcome(t); got != "closed" {
		t.Errorf("with a list: %s", got)
	}
}

func TestAClassFollowsOnlyTheConfigMapsThatItNames(t *testing.T) {
	b := adoption{data: keys{"add-headers": "edge/headers"}}.build(t)
	if b.Current().IngressesSynced {
		t.Error("requests are served before the headers are read")
	}
	set := func(name, value string) *model.Ingress {
		b.Update(func(b *source.Batch) {
			b.IngressConfigMaps.Set(source.ConvertHeadersConfigMap(controllerMap(name, "", keys{"X-A": value})))
		})
		return b.Current().Ingress(site)
	}
	for _, value := range []string{"1", "$host"} {
		got := set("edge/headers", value).TakenOverConfig.Headers.Response
		if want := strings.ReplaceAll(value, "$host", "${host}"); len(got) != 1 || got[0].Value.String() != want {
			t.Errorf("responses get %v, want X-A: %s", got, want)
		}
	}
	if before := b.Current().Ingress(site); set("edge/other", "1") != before || !b.Current().IngressesSynced {
		t.Error("another ConfigMap has changed the Ingress, or it is not served")
	}
}

func TestACanaryWeightAboveTheTotalIsAllRequests(t *testing.T) {
	n := annotations.ParseAnnotations(nil, "shop", keys{nginx + "canary": "true", nginx + "canary-weight": "150"})
	if n.Canary.Weight != n.Canary.WeightTotal || len(n.Findings) > 0 {
		t.Errorf("%v, with the problems %v", n.Canary, n.Findings)
	}
}

func TestAnIngressFollowsTheSecretOfAnAnnotationWithAnotherPrefix(t *testing.T) {
	b := adoption{flags: "--annotations-prefix=edge.test",
		annotations: keys{"edge.test/auth-type": "basic", "edge.test/auth-secret": "users"}}.build(t)
	if !b.Current().Ingress(site).Protection().IsRequested() {
		t.Error("it is open without the Secret")
	}
	b.Update(func(b *source.Batch) {
		b.PasswordSecrets.Set(source.ConvertPasswordSecret(
			&corev1.Secret{Data: map[string][]byte{"auth": []byte("ada:{PLAIN}secret")},
				ObjectMeta: metav1.ObjectMeta{Namespace: site.Namespace, Name: "users"}}))
	})
	if i := b.Current().Ingress(site); i.Protection().IsRequested() ||
		!admits(i.Policy().Access.Basic.Passwords, "ada", "secret") {
		t.Errorf("with the Secret: %v", i.Protection())
	}
}
