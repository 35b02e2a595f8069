package source_test

import (
	"strings"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/internal/source/ingress"
)

const nginx = "nginx.ingress.kubernetes.io/"

func annotated(key, value string) *model.Ingress {
	return ingress.Convert(&networkingv1.Ingress{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "site", Annotations: map[string]string{key: value}},
	})
}

// TestAnnotationsThatKeepRequestsOut has, of every ingress controller, what restricts who or what may come in.
func TestAnnotationsThatKeepRequestsOut(t *testing.T) {
	for _, c := range []struct{ key, value string }{
		{nginx + "enable-global-auth", "true"},
		{nginx + "auth-proxy-set-headers", "default/headers"},
		{nginx + "enable-modsecurity", "true"}, {nginx + "enable-owasp-core-rules", "true"},
		{nginx + "modsecurity-snippet", "SecRuleEngine On"},
		{"ingress.kubernetes.io/whitelist-source-range", "10.0.0.0/8"},
		{"nginx-internal.ingress.kubernetes.io/auth-url", "x"},
		{"custom.example.com/auth-url", "x"}, // ingress-nginx with --annotations-prefix
		{"custom.example.com/whitelist-source-range", "10.0.0.0/8"},
		{"traefik.ingress.kubernetes.io/router.middlewares", "default-auth@kubernetescrd"},
		{"traefik.ingress.kubernetes.io/router.tls.options", "default-mtls@kubernetescrd"},
		{"traefik.ingress.kubernetes.io/router.entrypoints", "internal"},
		{"haproxy.org/auth-type", "basic-auth"}, {"haproxy.org/whitelist", "10.0.0.0/8"},
		{"haproxy.org/allow-list", "10.0.0.0/8"},
		{"haproxy.com/blacklist", "10.0.0.0/8"}, {"haproxy.org/deny-list", "10.0.0.0/8"}, {"haproxy.org/client-ca", "ca"},
		{"haproxy.org/backend-config-snippet", "http-request deny"},
		{"haproxy-ingress.github.io/auth-secret", "users"}, {"haproxy-ingress.github.io/oauth", "oauth2_proxy"},
		{"haproxy-ingress.github.io/waf", "modsecurity"}, {"haproxy-ingress.github.io/config-backend", "acl x"},
		{"haproxy.router.openshift.io/ip_whitelist", "10.0.0.1"},
		{"nginx.org/basic-auth-secret", "users"}, {"nginx.com/jwt-key", "jwk"}, {"nginx.org/policies", "allow-lan"},
		{"nginx.org/server-snippets", "deny all;"}, {"nginx.org/location-snippets", "deny all;"},
		{"nsm.nginx.com/internal-route", "true"}, {"appprotect.f5.com/app-protect-policy", "default/policy"},
		{"konghq.com/plugins", "key-auth"}, {"konghq.com/methods", "GET"},
		{"alb.ingress.kubernetes.io/auth-type", "oidc"}, {"alb.ingress.kubernetes.io/inbound-cidrs", "10.0.0.0/8"},
		{"alb.ingress.kubernetes.io/security-groups", "sg-1"}, {"alb.ingress.kubernetes.io/wafv2-acl-arn", "arn"},
		{"alb.ingress.kubernetes.io/mutual-authentication", "[]"}, {"alb.ingress.kubernetes.io/conditions.x", "[]"},
		{"appgw.ingress.kubernetes.io/waf-policy-for-path", "/x"}, {"appgw.ingress.kubernetes.io/appgw-ssl-profile", "mtls"},
		{"k8s.apisix.apache.org/plugin-config-name", "auth"}, {"k8s.apisix.apache.org/blocklist-source-range", "10.0.0.0/8"},
		{"zalando.org/skipper-filter", "oauthTokeninfoAnyScope()"}, {"ingress.pomerium.io/allowed_users", "x"},
		{"NGINX.ingress.kubernetes.io/Auth-Url", "x"},
	} {
		i := annotated(c.key, c.value)
		if got := strings.Join(i.Protection().Annotations, " "); got != c.key ||
			i.Protection().CoversWholeHosts != (c.key == "nginx.org/server-snippets") {
			t.Errorf("%s: %q asks for protection %+v", c.key, c.value, i.Protection())
		}
	}
	for _, key := range []string{nginx + "auth-tls-secret", nginx + "auth-tls-verify-client", nginx + "server-snippet"} {
		if p := annotated(key, "on").Protection(); !p.IsRequested() || !p.CoversWholeHosts {
			t.Errorf("%s: %+v, want protection of the whole host", key, p)
		}
	}
}

func TestAnAliasThatIsAHostAlreadyAddsNothing(t *testing.T) {
	i := ingress.Convert(&networkingv1.Ingress{
		ObjectMeta: metav1.ObjectMeta{Annotations: map[string]string{nginx + "server-alias": "a.example.com, b.example.com"}},
		Spec:       networkingv1.IngressSpec{Rules: []networkingv1.IngressRule{{Host: "a.example.com"}}},
	})
	if len(i.Rules) != 2 || i.Rules[1].Host != "b.example.com" || !i.Rules[1].IsAlias {
		t.Errorf("rules %+v, want those of a.example.com and its alias b.example.com", i.Rules)
	}
}

// TestAnnotationsThatKeepNobodyOut: an Ingress with these is served, and is told of those that have no effect.
func TestAnnotationsThatKeepNobodyOut(t *testing.T) {
	for _, c := range []struct {
		key, value string
		silent     bool // no Warning: it is not for an ingress controller, or it has its effect
	}{
		{nginx + "ssl-redirect", "true", true}, {nginx + "proxy-body-size", "8m", true},
		{nginx + "enable-access-log", "false", true}, {nginx + "ssl-passthrough", "true", true},
		{nginx + "health-check-method", "GET", false}, // ingress-nginx has none
		{nginx + "enable-modsecurity", "false", false}, {nginx + "auth-tls-verify-client", "off", false},
		{nginx + "auth-url", "", true}, {nginx + "whitelist-source-range", "0.0.0.0/0,::/0", true}, // of cert-manager
		{"traefik.ingress.kubernetes.io/router.entrypoints", "web, websecure", false},
		{"traefik.ingress.kubernetes.io/router.tls", "true", false},
		{"haproxy.org/rate-limit-whitelist", "10.0.0.0/8", false}, {"haproxy.org/load-balance", "leastconn", false},
		{"nginx.org/lb-method", "round_robin", false}, {"nginx.org/client-max-body-size", "8m", false},
		{"alb.ingress.kubernetes.io/auth-type", "none", false},
		{"alb.ingress.kubernetes.io/actions.ssl-redirect", "{}", false},
		{"alb.ingress.kubernetes.io/ssl-policy", "ELBSecurityPolicy", false}, {"konghq.com/strip-path", "true", false},
		{"kubernetes.io/ingress.class", "minato", true}, {"kubernetes.io/ingress.allow-http", "false", true},
		{"cert-manager.io/cluster-issuer", "letsencrypt", true}, {"helm.sh/resource-policy", "keep", true},
		{"external-dns.alpha.kubernetes.io/access", "private", true},
		{"argocd.argoproj.io/sync-options", "Prune=false", true},
		{"kubectl.kubernetes.io/last-applied-configuration", `{"auth-url":1}`, true}, {"note", "x", true},
	} {
		i := annotated(c.key, c.value)
		if i.Protection().IsRequested() || i.Canary != nil {
			t.Errorf("%s: %q keeps everybody out: %+v", c.key, c.value, i.Protection())
		}
		if told := strings.Contains(strings.Join(i.Findings.Texts(), "\n"), c.key); told == c.silent {
			t.Errorf("%s: %q: warnings %q", c.key, c.value, i.Findings)
		}
	}
}

func TestServerSnippetsMayKeepRequestsOut(t *testing.T) {
	for snippet, harmless := range map[string]bool{
		"": true, "add_header X-A b;": true, "return 403;": false, "deny all;": false, "location /x { deny all; }": false,
		"location ~* \\.css$ {\n  expires 1y;\n}\nlocation /api { access_log off; }": true, "location /x {}": false,
		"location / { proxy_set_header Host $host; proxy_cache_bypass $http_upgrade; }": true,
		"location / { proxy_set_header X-User admin; }":                                 false,
		"location /x { expires 1y; } deny all;":                                         false, "location /x { if ($a) { return 403; } }": false,
	} {
		for _, key := range []string{"custom.example.com/server-snippet", "nginx.org/server-snippets"} {
			if p := annotated(key, snippet).Protection(); p.IsRequested() == harmless || p.CoversWholeHosts == harmless {
				t.Errorf("%s %q: %+v", key, snippet, p)
			}
		}
	}
}

func TestACanaryIsKnownByItsAnnotation(t *testing.T) {
	for value, want := range map[string]bool{"true": true, "True": true, "1": true, "false": false, "": false,
		"0": false} {
		for _, key := range []string{nginx + "canary", "custom.example.com/canary"} {
			if i := annotated(key, value); (i.Canary != nil) != want {
				t.Errorf("%s: %q is a canary: %t", key, value, !want)
			}
		}
	}
}
