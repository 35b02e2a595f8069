//go:build linux

package nginx

import (
	"strings"
	"testing"
)

var unvalidated = []string{"--enable-annotation-validation=false"}

// changed is a request whose response has a header from the backend, and must reach the client with a value.
func changed(line, want string) request {
	name, _, _ := strings.Cut(line, ":")
	return request{url: "http://app.test/", header: []string{"Host: app.test:8080"},
		answers: answers{"web": {status: 302, header: []string{line}}}, expect: outcome{"header " + name: want}}
}

func TestRedirectsAndCookiesOfBackends(t *testing.T) {
	const from, to = "proxy-redirect-from", "proxy-redirect-to"
	type values = map[string]string
	for name, c := range map[string]installation{
		"off": {requests: []request{
			changed("Location: /a", "/a"), changed("Location: http://upstream_balancer/a", "http://upstream_balancer/a"),
		}},
		"a beginning": {annotations: values{from: "http://", to: "https://"},
			requests: []request{
				changed("Location: http://a/b", "https://a/b"), changed("Location: HTTP://a/", "HTTP://a/"),
				changed("Location: /a", "/a"), changed("Refresh: 5; URL=http://a/", "5; URL=https://a/"),
				changed("Refresh: 5", "5"), changed("Content-Location: http://a/", "http://a/"),
			}},
		"default": {annotations: values{from: "default"},
			requests: []request{
				changed("Location: http://upstream_balancer/a", "http://app.test/a"),
				changed("Refresh: 0;url=http://upstream_balancer/a", "0;url=/a"),
			}},
		"relative": {annotations: values{from: "/", to: "/app/", "relative-redirects": "true"},
			requests: []request{changed("Location: /a", "/app/a")}},
		"variables": {flags: unvalidated, annotations: values{from: "http://$host:81/", to: "$scheme://$http_host/"},
			requests: []request{changed("Location: http://app.test:81/a", "http://app.test:8080/a")}},
		"an expression": {flags: unvalidated, annotations: values{from: `~*:\d+(/.+)$`, to: "https://$host$1$2"},
			requests: []request{
				changed("Location: http://a:1/b", "https://app.test/b"), changed("Location: http://a/b", "http://a/b"),
				changed("Refresh: 1; url=http://a:1/b", "1; url=https://app.test/b"),
			}},
		"cookies": {annotations: values{"proxy-cookie-domain": ".inner .app.test", "proxy-cookie-path": "/a/ /"},
			requests: []request{
				changed("Set-Cookie: a=b=c;domain = INNER;PATH=/a/b;Secure", "a=b=c; domain=app.test; PATH=/b; Secure"),
				changed("Set-Cookie: a=; Domain=.inner", "a=; Domain=.app.test"),
				changed("Set-Cookie: path=/a/;Domain=x.inner;Path=/b", "path=/a/;Domain=x.inner;Path=/b"),
				changed("Set-Cookie: a; Path=/a/", "a; Path=/a/"),
			}},
		"cookies with expressions and quotes": {flags: unvalidated,
			annotations: values{"proxy-cookie-domain": `~^(\w+)\.inner$ $1.$host`, "proxy-cookie-path": `/ "/; Secure"`},
			requests: []request{
				changed("Set-Cookie: a=b; Domain=x.INNER; Path=/", "a=b; Domain=x.app.test; Path=/; Secure")}},
	} {
		t.Run(name, func(t *testing.T) { compare(t, c) })
	}
}

func redirected(url, location string, header ...string) request {
	return request{url: url, header: header, expect: outcome{"header Location": location}}
}

func TestOwnRedirects(t *testing.T) {
	type values = map[string]string
	const port = "Host: app.test:8080"
	for name, c := range map[string]installation{
		"HTTPS": {tls: true, requests: []request{
			redirected("http://app.test/", "https://app.test"), redirected("http://app.test/a/", "https://app.test/a", port),
			redirected("http://app.test/a/?b", "https://app.test/a/?b"),
		}},
		"HTTPS with settings": {keys: values{"http-redirect-code": "301"},
			annotations: values{"force-ssl-redirect": "true", "preserve-trailing-slash": "true",
				"use-port-in-redirects": "true"},
			requests: []request{redirected("http://app.test/a/", "https://app.test:443/a/")}},
		"www": {keys: values{"http-redirect-code": "302"}, annotations: values{"from-to-www-redirect": "true"},
			requests: []request{redirected("http://www.app.test/a/", "http://app.test:80/a")}},
		"app-root": {annotations: values{"app-root": "/app"},
			requests: []request{redirected("http://app.test/?a", "http://app.test:8080/app", port)}},
		"a slash": {manifests: ingress("docs", nil, "app.test ImplementationSpecific /docs/ web"), annotations: values{},
			requests: []request{redirected("http://app.test/docs?a", "http://app.test/docs/?a", port)}},
		"a slash, relative": {manifests: ingress("docs", nil, "app.test ImplementationSpecific /docs/ web"),
			keys: values{"relative-redirects": "true"}, annotations: values{},
			requests: []request{redirected("http://app.test/docs?a", "/docs/?a")}},
		"permanent": {annotations: values{"permanent-redirect": "https://other.test/new/"}, tls: true,
			requests: []request{redirected("http://app.test/a?b", "https://other.test/new/")}},
		"a path": {annotations: values{"configuration-snippet": "return 302 /new;"},
			requests: []request{redirected("http://app.test/", "http://app.test/new", port)}},
	} {
		t.Run(name, func(t *testing.T) { compare(t, c) })
	}
}
