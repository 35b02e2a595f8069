//go:build linux

package nginxoracle

import "testing"

func TestRewritesAndRedirects(t *testing.T) {
	const app = "http://app.test"
	compareAll(t, map[string]installation{
		"paths": {manifests: ingress("app", nil, "app.test Prefix / web", "app.test Prefix /api api",
			"app.test Exact /one one", "app.test ImplementationSpecific /st start", "app.test Prefix /dir/ dir"),
			nginx: directives{locations: []location{{"/api/", "api", ""}, {"= /api", "api", ""}, {"= /one", "one", ""},
				{"/st", "start", ""}, {"/dir/", "dir", ""}}},
			requests: []request{get(app + "/api"), get(app + "/api/x"), get(app + "/apix"), get(app + "/API"),
				get(app + "/one?a"), get(app + "/one/"), get(app+"/start").expecting("body", "start"),
				get(app+"/dir?a").expecting("status", "301"), get(app + "/%61pi/x%2Fy"), get(app + "/a;b/c+d?e=%zz"),
				get(app+"/../x").expecting("status", "400"), get(app+"/", "Host: APP.test.:8080"),
				get(app + "/x/..//api/y").differing(differences{"api request": "backends get the path that was matched"})}},
		"rewrite-target": {manifests: ingress("app", map[string]string{"use-regex": "true", "rewrite-target": "/$2",
			"x-forwarded-prefix": "/shop", "upstream-vhost": "inner.test"}, "app.test ImplementationSpecific /shop(/|$)(.*) web"),
			nginx: directives{location: "return 404;", locations: []location{{`~* "^/shop(/|$)(.*)"`, "web",
				`rewrite "(?i)/shop(/|$)(.*)" /$2 break; proxy_set_header X-Forwarded-Prefix /shop;
				proxy_set_header Host inner.test;`}}},
			requests: []request{get(app + "/shop"), get(app+"/SHOP/a?b=%20").expecting("web request", "GET /a?b=%20 HTTP/1.1"),
				get(app + "/shop/a%20b/%C3%A4%3F"), get(app + "/shop/a+b,c=d@e:f"), get(app + "/shopping"),
				get(app + "/shop/a%2Fb").differing(differences{"web request": "minato keeps an escaped slash"})}},
		"app-root": {annotations: map[string]string{"app-root": "/start"},
			nginx:    directives{server: "if ($uri = /) { return 302 $scheme://$http_host/start; }"},
			requests: []request{get(app+"/?a").expecting("status", "302"), get(app + "/start"), get(app+"/", "Host: app.test:81")}},
		"permanent-redirect": {annotations: map[string]string{"permanent-redirect": "https://new.test$request_uri"},
			nginx:    directives{location: "return 301 https://new.test$request_uri;"},
			requests: []request{get(app+"/a%20b?c").expecting("header Location", "https://new.test/a%20b?c")}},
	})
}

func TestAccessAndCORS(t *testing.T) {
	const app, ada = "http://app.test/", "Authorization: Basic YWRhOnNlY3JldA=="
	const users = "ada:{PLAIN}secret\n"
	const basic = `auth_basic "Staff only"; auth_basic_user_file users; proxy_set_header Authorization "";`
	const cors = `more_set_headers "Access-Control-Allow-Origin: $http_origin" "Access-Control-Allow-Credentials: true"
		"Access-Control-Allow-Methods: GET, PUT" "Access-Control-Allow-Headers: X-Own" "Access-Control-Max-Age: 1728000";`
	preflight := func(origin string) request {
		return request{url: app, method: "OPTIONS", header: []string{"Origin: " + origin}}
	}
	compareAll(t, map[string]installation{
		"a password": {manifests: secret("users", map[string]string{"auth": users}),
			annotations: map[string]string{"auth-type": "basic", "auth-secret": "users", "auth-realm": "Staff only"},
			nginx:       directives{location: basic, files: map[string]string{"users": users}},
			requests: []request{get(app).expecting("status", "401"), get(app, ada).expecting("status", "200"),
				get(app, "Authorization: Basic YWRhOng="), get(app, "Authorization: Bearer x")}},
		"an address or a password": {manifests: secret("users", map[string]string{"auth": users}),
			annotations: map[string]string{"auth-type": "basic", "auth-secret": "users", "auth-realm": "Staff only",
				"satisfy": "any", "allowlist-source-range": "192.0.2.0/24", "denylist-source-range": "192.0.2.9"},
			nginx: directives{location: basic + "satisfy any; deny 192.0.2.9; allow 192.0.2.0/24; deny all;",
				files: map[string]string{"users": users}},
			requests: []request{get(app).expecting("status", "401"), get(app, ada), {url: app, from: "192.0.2.1"},
				{url: app, from: "192.0.2.9"}, {url: app, from: "192.0.2.9", header: []string{ada}}}},
		"CORS": {annotations: map[string]string{"enable-cors": "true", "cors-allow-origin": "https://a.test",
			"cors-allow-methods": "GET, PUT", "cors-allow-headers": "X-Own"},
			differs: differences{"header Content-Length": "status 204 must not have it (RFC 9110)"},
			nginx: directives{location: `if ($http_origin = https://a.test) { set $cors true; }
				if ($request_method = OPTIONS) { set $cors "${cors}options"; }
				if ($cors = true) { ` + cors + ` }
				if ($cors = trueoptions) { ` + cors + `
					more_set_headers "Content-Type: text/plain charset=UTF-8" "Content-Length: 0"; return 204; }`},
			requests: []request{get(app), get(app, "Origin: https://a.test"), get(app, "Origin: https://b.test"),
				preflight("https://a.test").expecting("status", "204"), preflight("https://b.test").expecting("status", "200")}},
	})
}
