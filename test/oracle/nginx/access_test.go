//go:build linux

package nginx

import (
	"testing"
)

func TestVariablesThatDecideAboutAccess(t *testing.T) {
	const argument, debug = "if ($arg_debug) { return 403; }", "if ($http_x_debug) { return 403; }"
	const canonical = "if ($host != $server_name) { return 403; }"
	const clears, skips = "more_clear_input_headers X-Internal;", "if ($http_x_internal) { return 200; }"
	allowed := map[string]string{"enable-underscores-in-headers": "true"}
	refused := func(r request) request {
		r.answers = answers{"sso": {status: 403}}
		return r
	}
	compareAll(t, map[string]installation{
		"an argument without a value": snippets("", argument, ask("/?debug&debug=1", "403"), ask("/?debug", "/?debug")),
		"a cookie": snippets("", "if ($cookie_debug) { return 403; }", ask("/", "403", "Cookie: a=1; DEBUG=1"),
			ask("/", "403", `Cookie: debug={"a":1}`), ask("/", "403", "Cookie: debug = 1"), ask("/", "/", "Cookie: adebug=1")),
		"odd paths": snippets("", `if ($request_uri ~ ^/admin/) { return 403; } if ($arg_to) { return 302 /to$uri; }
			rewrite ^/short(.*) /$1 break;`, ask("/a%5Cb?c", "/a%5Cb?c"), ask("/admin%5Cx", "400").unlikeNginx(oddPath),
			ask("/ad%09min/x", "400").unlikeNginx(oddPath), ask("/short..%5Cx", "400").unlikeNginx(oddPath),
			redirected("http://app.test/a%0D%0AX:1?to=1", "http://app.test/to/a%0D%0AX:1").unlikeNginx(oddPath)),
		"underscores are ignored": snippets("", debug, ask("/", "/", "X_Debug: 1")),
		"underscores are allowed": {keys: allowed, annotations: map[string]string{"configuration-snippet": debug},
			requests: []request{ask("/", "403", "X_Debug: 1")}},
		"an alias": {annotations: map[string]string{"server-snippet": canonical, "server-alias": "old.test"},
			requests: []request{ask("/", "/"), get("http://old.test/").expecting("status", "403")}},
		"a cleared header": {services: []string{"sso"},
			annotations: map[string]string{"auth-url": ssoURL + "/check", "configuration-snippet": clears,
				"auth-snippet": skips},
			requests: []request{refused(ask("/", "403", "X-Internal: 1"))}},
		"a key with underscores": {services: []string{"sso"}, keys: allowed,
			annotations: map[string]string{"auth-url": ssoURL + "/check", "auth-cache-key": "$http_api_key"},
			requests:    []request{ask("/", "200", "api_key: good"), refused(ask("/", "403"))}},
	})
}

func TestRequestsThatReachNoBackendOfAnIngress(t *testing.T) {
	const away = "error_page 403 = https://login.test/?rd=$host; error_page 410 =301 https://new.test/;" +
		"if ($arg_gone) { return 410; } deny 192.0.2.1;"
	compareAll(t, map[string]installation{
		"error_page with an address": snippets("", away, ask("/", "/").sentFrom("192.0.2.2"), ask("/?gone=1", "301"),
			ask("/", "302").sentFrom("192.0.2.1"), ask("/", "403").answeredWith(403)),
		"blocked clients of the default backend": {keys: map[string]string{"block-cidrs": "192.0.2.0/24"},
			flags: []string{"--default-backend-service=default/pages"}, services: []string{"pages"},
			requests: []request{get("http://unknown.test/").sentFrom("192.0.2.1").expecting("status", "403")}},
		"a path without a rule on a host with TLS": {tls: true, manifests: ingress("app", nil, "app.test Prefix /x web tls"),
			requests: []request{get("http://app.test/a").expecting("header Location", "https://app.test/a")}},
	})
}

func TestAHeaderOfTheProxyIsSentBesideThatOfASnippet(t *testing.T) {
	const set = "proxy_set_header X-Forwarded-Proto https;"
	compare(t, installation{annotations: map[string]string{"configuration-snippet": set},
		requests: []request{get("http://app.test/").expecting("web header X-Forwarded-Proto", "http\nhttps")}})
}
