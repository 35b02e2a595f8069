//go:build linux

package nginx

import "testing"

func TestRewritesAndRedirects(t *testing.T) {
	const app = "http://app.test"
	compareAll(t, map[string]installation{
		"paths": {manifests: ingress("app", nil, "app.test Prefix / web", "app.test Prefix /api api",
			"app.test Exact /one one", "app.test ImplementationSpecific /st start", "app.test Prefix /dir/ dir"),
			requests: []request{get(app + "/api"), get(app + "/api/x"), get(app + "/apix"), get(app + "/API"),
				get(app + "/one?a"), get(app + "/one/"), get(app+"/start").expecting("body", "web"),
				get(app+"/st/x").expecting("body", "start"),
				get(app+"/dir?a").expecting("status", "301"), get(app + "/%61pi/x%2Fy"), get(app + "/a;b/c+d?e=%zz"),
				get(app+"/../x").expecting("status", "400"), get(app+"/", "Host: APP.test.:8080"),
				get(app + "/x/..//api/y").differing(differences{"api request": normalPath})}},
		"rewrite-target": {manifests: ingress("app", map[string]string{"use-regex": "true", "rewrite-target": "/$2",
			"x-forwarded-prefix": "/shop", "upstream-vhost": "inner.test"}, "app.test ImplementationSpecific /shop(/|$)(.*) web"),
			requests: []request{get(app + "/shop"), get(app+"/SHOP/a?b=%20").expecting("web request", "GET /a?b=%20 HTTP/1.1"),
				get(app + "/shop/a%20b/%C3%A4%3F"), get(app + "/shop/a+b,c=d@e:f"), get(app + "/shopping"),
				get(app + "/shop/a%2Fb").differing(differences{"web request": escapedSlash})}},
		"app-root": {annotations: map[string]string{"app-root": "/start"},
			requests: []request{get(app+"/?a").expecting("status", "302"), get(app + "/start"), get(app+"/", "Host: app.test:81")}},
		"permanent-redirect": {flags: unvalidated,
			annotations: map[string]string{"permanent-redirect": "https://new.test$request_uri"},
			requests:    []request{get(app+"/a%20b?c").expecting("header Location", "https://new.test/a%20b?c")}},
	})
}

func TestAccessAndCORS(t *testing.T) {
	const app = "http://app.test/"
	preflight := func(origin string) request {
		return request{url: app, method: "OPTIONS", header: []string{"Origin: " + origin}}
	}
	compareAll(t, map[string]installation{
		"a password": {manifests: secret("users", map[string]string{"auth": users}),
			annotations: map[string]string{"auth-type": "basic", "auth-secret": "users", "auth-realm": "Staff only"},
			requests: []request{get(app).expecting("status", "401"), get(app, asAda).expecting("status", "200"),
				get(app, "Authorization: Basic YWRhOng="), get(app, "Authorization: Bearer x")}},
		"an address or a password": {manifests: secret("users", map[string]string{"auth": users}),
			annotations: map[string]string{"auth-type": "basic", "auth-secret": "users", "auth-realm": "Staff only",
				"satisfy": "any", "allowlist-source-range": "192.0.2.0/24", "denylist-source-range": "192.0.2.9"},
			requests: []request{get(app).expecting("status", "401"), get(app, asAda), {url: app, from: "192.0.2.1"},
				{url: app, from: "192.0.2.9"}, {url: app, from: "192.0.2.9", header: []string{asAda}}}},
		"CORS": {annotations: map[string]string{"enable-cors": "true", "cors-allow-origin": "https://a.test",
			"cors-allow-methods": "GET, PUT", "cors-allow-headers": "X-Own"},
			requests: []request{get(app), get(app, "Origin: https://a.test"), get(app, "Origin: https://b.test"),
				preflight("https://a.test").expecting("status", "204"), preflight("https://b.test").expecting("status", "200")}},
	})
}
