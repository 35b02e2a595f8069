//go:build linux

package nginx

import (
	"strings"
	"testing"
)

// The keys of one line are set together, because ingress-nginx has only one ConfigMap.
func TestValuesOfKeys(t *testing.T) {
	const plain, secure, global = "http://app.test/a/", "https://app.test/a/", "global-auth-url=" + ssoURL + "/check"
	edge := []request{get(plain), get(secure, "X-Forwarded-For: 192.0.2.1", "X-Site: shop.test", "X_Under: 1",
		"Accept-Encoding: gzip, br").answered(answer{body: longText, header: []string{"Server: app"}})}
	clients := []request{get(secure), get(secure, "Referer: https://spam.test/").sentFrom("192.0.2.1"),
		get("https://app.test/own"), get("https://app.test/own").sentFrom("192.0.2.1")}
	logins := []request{{url: secure, answers: answers{"sso": {status: 401, header: []string{"Set-Cookie: a=1"}}}},
		{url: secure, header: []string{"A: 1"}, answers: answers{"sso": withHeader("X-User: ann")}}, get(secure, "A: 1"),
		get("https://app.test/own").sentFrom("192.0.2.1"), get("http://app.test/open"), get("https://app.test/open"),
		get("http://app.test/.well-known/acme-challenge/a")}
	upload := request{method: "POST", url: secure, body: strings.Repeat("a", 1500<<10)}
	uploads := []request{upload, {method: "POST", url: "https://app.test/invalid", body: upload.body},
		{method: "POST", url: "https://app.test/invalid", body: upload.body[:300_000], chunked: true}}
	failing := []request{request{method: "POST", url: secure, body: "a"}.answeredWith(503),
		get(secure).answeredWith(302, "Set-Cookie: a=1; Domain=a; Path=/a")}
	limited := []request{get("https://app.test/limit"), get("https://app.test/limit"), get("https://app.test/limit")}
	all := func(value, keys string) string { return strings.ReplaceAll(keys+" ", " ", "="+value+" | ") }
	for name, c := range map[string]struct {
		keys     string
		requests []request
		differs  difference
	}{
		"no redirect": {"ssl-redirect=false | hsts=0 | use-gzip=True | gzip-level=5 | gzip-min-length=10", edge, ""},
		"forms of redirects": {"preserve-trailing-slash=true | use-port-in-redirects=true | http-redirect-code=307 | " +
			"use-forwarded-headers=true | forwarded-host-header=X-Site", edge, ""},
		"invalid booleans": {all("yes", "ssl-redirect force-ssl-redirect preserve-trailing-slash relative-redirects "+
			"use-port-in-redirects use-forwarded-headers enable-real-ip compute-full-forwarded-for use-proxy-protocol "+
			"use-http2 hsts hsts-include-subdomains hsts-preload allow-backend-server-header server-tokens use-gzip "+
			"enable-brotli enable-underscores-in-headers ignore-invalid-headers generate-request-id service-upstream "+
			"proxy-add-original-uri-header retry-non-idempotent ssl-reject-handshake disable-proxy-intercept-errors "+
			"allow-cross-namespace-resources proxy-ssl-location-only enable-modsecurity enable-ocsp"), edge, ""},
		"invalid numbers": {all("1h", "http-redirect-code hsts-max-age gzip-level gzip-min-length brotli-level "+
			"brotli-min-length keep-alive client-header-timeout client-body-timeout limit-rate limit-rate-after "+
			"proxy-connect-timeout proxy-read-timeout proxy-send-timeout proxy-next-upstream-tries proxy-buffers-number "+
			"proxy-next-upstream-timeout limit-req-status-code limit-conn-status-code custom-http-errors") + "use-gzip=1",
			append(limited, edge...), ""},
		"missing ConfigMaps": {"add-headers=default/missing | proxy-set-headers=headers | http-redirect-code=303", edge, ""},
		"tuning": {all("30", "keep-alive client-header-timeout client-body-timeout limit-rate limit-rate-after "+
			"proxy-connect-timeout proxy-send-timeout proxy-next-upstream-timeout proxy-buffers-number") +
			"load-balance=ewma | upstream-hash-by=$uri | proxy-buffering=on | client-body-buffer-size=64k | " +
			"large-client-header-buffers=4 8k | proxy-protocol-header-timeout=3s | proxy-http-version=1.1", edge, ""},
		"statuses of limits": {"limit-req-status-code=429 | limit-conn-status-code=429", limited, ""},
		"an allowlist":       {"whitelist-source-range=203.0.113.0/24, 10.0.0.0/8,", clients, ""},
		"a denylist":         {"denylist-source-range=192.0.2.1", clients, ""},
		"blocked referers":   {"block-referers=~*SPAM", clients, ""},
		"blocked words":      {"annotation-value-word-blocklist=1MB", uploads[2:], unreadProtection},
		"a login for all":    {global, logins, ""},
		"its settings": {global + " | global-auth-method=HEAD | global-auth-signin=https://login.test/ | " +
			"global-auth-signin-redirect-param=next | global-auth-response-headers=X-User | global-auth-cache-key=$http_a | " +
			"global-auth-cache-duration=200 1m | global-auth-request-redirect=https://back.test/ | " +
			"global-auth-snippet=proxy_set_header X-Own 1;", logins, ""},
		"its cookies":      {global + " | global-auth-always-set-cookie=true", logins[:1], ""},
		"its exceptions":   {global + " | no-auth-locations=/open | no-tls-redirect-locations=/open", logins, ""},
		"an invalid login": {"global-auth-url=sso/check", logins[:1], unreadProtection},
		"a body size":      {"proxy-body-size=2m | proxy-request-buffering=off", uploads, ""},
		"an invalid size":  {"proxy-body-size=2MB", uploads, ""},
		"attempts and cookies": {"proxy-next-upstream=http_503 | proxy-next-upstream-tries=2 | retry-non-idempotent=true | " +
			"proxy-cookie-domain=a $host | proxy-cookie-path=/a /b", failing, ""},
	} {
		t.Run(name, func(t *testing.T) {
			both := installation{keys: pairs(c.keys), requests: c.requests, services: []string{"sso"}, ownPods: true,
				manifests: ingress("app", nil, "app.test Prefix / web tls", "app.test Prefix /open web",
					"app.test Prefix /.well-known/acme-challenge web") +
					ingress("own", pairs("allowlist-source-range=192.0.2.1 | enable-global-auth=false"), "app.test Prefix /own web") +
					ingress("invalid", pairs("proxy-body-size=1MB | proxy-request-buffering=no"), "app.test Prefix /invalid web") +
					ingress("limit", pairs("limit-rpm=1 | limit-burst-multiplier=1"), "app.test Prefix /limit web"),
				sameAge: true}
			if c.differs != "" {
				both.differs = differences{"*": c.differs}
			}
			compare(t, both)
		})
	}
}
