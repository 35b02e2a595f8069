//go:build linux

package nginx

import (
	"fmt"
	"strings"
	"testing"
)

// pairs reads settings that are written as "NAME=VALUE | NAME=VALUE".
func pairs(text string) map[string]string {
	all := map[string]string{}
	for pair := range strings.SplitSeq(text, " | ") {
		if name, value, has := strings.Cut(pair, "="); has {
			all[name] = value
		}
	}
	return all
}

// trial tries settings one by one. Each gets an Ingress with a host of its own, and all requests.
type trial struct {
	beside   string    // the annotations of all, for pairs
	requests []request // for app.test
	// settings has a line "NAME: VALUE | VALUE" for each annotation. A mark of valueMarks ends a value that differs.
	settings string
}

var valueMarks = map[string]difference{" (refused)": refusedValue, " (closed)": unreadProtection,
	" (unsupported)": unsupported, " (fails)": failsThere, " (origin)": malformedOrigin}

const (
	users = "ada:{PLAIN}secret\n"
	asAda = "Authorization: Basic YWRhOnNlY3JldA=="
)

// namedObjects are those that settings refer to.
func namedObjects() string {
	return secret("users", map[string]string{"auth": users}) + secret("map", pairs("ada={PLAIN}secret")) + caSecret() +
		configMap("headers", pairs("X-Extra=1")) + configMap("unlisted", pairs("X-Unlisted=1"))
}

// each yields the settings, with the difference that each one causes.
func (tr trial) each(yield func(name, value string, d difference)) {
	for line := range strings.SplitSeq(strings.TrimSpace(tr.settings), "\n") {
		name, values, _ := strings.Cut(strings.TrimSpace(line), ": ")
		for value := range strings.SplitSeq(values, " | ") {
			var d difference
			for mark, marked := range valueMarks {
				if plain, has := strings.CutSuffix(value, mark); has {
					value, d = plain, marked
				}
			}
			yield(name, strings.NewReplacer(`\n`, "\n", `\s`, " ").Replace(value), d)
		}
	}
}

func (tr trial) ofAnnotations() installation {
	c := installation{manifests: namedObjects(), services: []string{"sso", "pages"}, differsAt: map[string]difference{},
		keys: pairs("global-allowed-response-headers=X-Extra")}
	tr.each(func(name, value string, d difference) {
		own, annotations := fmt.Sprint("h", len(c.requests)/len(tr.requests)), pairs(tr.beside)
		host, service := own+".app.test", own // ingress-nginx shares some settings and connections by the Service
		if annotations[name] = value; annotations["canary"] != "" {
			c.manifests, service = c.manifests+ingress(own+"-main", nil, host+" Prefix / "+own+" tls"), own+"-new"
		}
		if c.manifests += ingress(own, annotations, host+" Prefix / "+service+" tls"); d != "" {
			c.differsAt[host] = d
		}
		for _, r := range tr.requests {
			r.url, r.note = strings.Replace(r.url, "app.test", host, 1), fmt.Sprintf("%s=%q", name, value)
			if a, has := r.answers["web"]; has {
				r.answers = answers{own: a}
			}
			c.requests = append(c.requests, r)
		}
	})
	return c
}

func TestValuesOfAnnotations(t *testing.T) {
	const root, page = "https://app.test/", "https://app.test/a/?b=1"
	one, plain := []request{get(page)}, []request{get("http://app.test/a/")}
	origin, asks := "Origin: https://a.test", "auth-url="+ssoURL+"/check"
	sso := func(status int) request {
		return request{url: page, answers: answers{"sso": {status: status, header: []string{"X-User: ann", "Set-Cookie: a=1"}}}}
	}
	for name, tr := range map[string]trial{
		"HTTPS": {"", plain, `
			ssl-redirect: false | False | 0 | no | false\s
			preserve-trailing-slash: true | yes
			use-port-in-redirects: true | yes`},
		"forced HTTPS": {"ssl-redirect=false", plain, `force-ssl-redirect: true | on`},
		"redirects": {"", []request{get(root + "?b=1")}, `
			app-root: /start | start | /start?a=1 (refused) | /#/home (refused) | https://other.test/
			permanent-redirect: https://new.test | https://new.test/a?c=2 | https://new.test$request_uri (refused)
			permanent-redirect: /new | new.test (closed) | https://new.test/#top (refused)
			temporal-redirect: https://new.test/ | https://new.test/a%20b (refused) | ftp://new.test (closed)
			from-to-www-redirect: false | yes (refused)
			relative-redirects: true | yes (refused)
			server-alias: other.test | a.test b.test (refused)`},
		"permanent codes": {"permanent-redirect=https://new.test", one, `permanent-redirect-code: 308 | 302 | 200 | x (refused)`},
		"temporal codes":  {"temporal-redirect=https://new.test", one, `temporal-redirect-code: 307 | 308 | x (refused)`},
		"paths": {"", one, `
			use-regex: true | yes
			rewrite-target: / | /new | /new/$1 | /new?c=2 (refused) | https://new.test/ | /a%20b (refused)
			rewrite-target: /@new (refused) | /new\n (refused)
			rewrite-target: /new$uri (unsupported)
			x-forwarded-prefix: /shop`},
		"prefixes": {"rewrite-target=/new", one, `x-forwarded-prefix: /shop | /$host | /a%20b (refused)`},
		"addresses": {"", []request{get(page), get(page).sentFrom("192.0.2.1")}, `
			allowlist-source-range: 192.0.2.0/24 | 192.0.2.1, 10.0.0.0/8 | 192.0.2.7/24 | 192.0.2.1,\n10.0.0.1\n
			allowlist-source-range: 192.0.2.0/24, | office
			whitelist-source-range: 192.0.2.1 | ::/0 | 192.0.2.1 10.0.0.1
			denylist-source-range: 192.0.2.0/24 | 0.0.0.0/0 | 192.0.2.0/33`},
		"passwords": {"auth-type=basic | auth-secret=users", []request{get(page), get(page, asAda)}, `
			auth-type: basic | Basic (closed) | none (closed)
			auth-secret: default/users | missing | other/users | map
			auth-secret-type: auth-file | file (closed)
			auth-realm: Staff only - sign in | Staff only! (refused) | off (closed)
			satisfy: any | ANY`},
		"a map of passwords": {"auth-type=basic | auth-secret=map", []request{get(page, asAda)}, `auth-secret-type: auth-map`},
		"auth-url": {asks, []request{sso(200), sso(401)}, `
			auth-url: ` + ssoURL + ` | ` + ssoURL + `/c?u=$request_uri | ` + ssoURL + `/a%20b (refused) | sso/check
			auth-url: http://sso.default.svc/check (fails)
			auth-method: POST | get
			auth-signin: https://login.test/ | /login | https://login.test/?rd=x | https://login.test/#/in (refused)
			auth-response-headers: X-User | x-user , X-None | X-User X-None (refused) | X-User;
			auth-request-redirect: https://back.test/ | $request_uri (refused)
			auth-always-set-cookie: true | yes (refused)
			auth-proxy-set-headers: default/headers | headers (refused) | default/missing
			auth-cache-key: $http_a | $http_a:$http_b
			auth-cache-duration: 200 1m | soon
			auth-keepalive: 2 | x
			auth-keepalive-requests: 5 | x
			auth-keepalive-timeout: 5 | 5s
			auth-keepalive-share-vars: true | x
			enable-global-auth: false | x`},
		"auth-signin": {asks + " | auth-signin=https://login.test/", []request{sso(401)}, `
			auth-signin-redirect-param: next | a+b (refused)`},
		"client certificates": {"auth-tls-secret=default/ca",
			[]request{get(page), {url: page, certificate: clientKeys().pair()}}, `
			auth-tls-secret: ca (closed) | default/missing (closed) | default/users (closed)
			auth-tls-verify-client: optional | Optional | false
			auth-tls-verify-depth: 2 | 0 | x
			auth-tls-error-page: https://help.test/a | https://help.test/?a=1 (closed)
			auth-tls-pass-certificate-to-upstream: false | yes (refused)
			auth-tls-match-cn: client (closed)`},
		"CORS": {"enable-cors=true", []request{get(page, origin)}, `
			enable-cors: true | yes
			cors-allow-origin: * | https://b.test, https://a.test | https://*.test | https://A.test | a.test
			cors-allow-origin: https://b.test/ (origin) | $http_origin (origin) | https://b.test, *
			cors-allow-origin: https://b.test,\nhttps://c.test (origin)
			cors-allow-headers: X-A, X-B | * (refused) | X-A;X-B | X-A,\nX-B
			cors-allow-methods: GET,POST | GET,,PUT (refused) | * (refused)
			cors-expose-headers: X-A, * | X-A;
			cors-allow-credentials: false | no
			cors-max-age: 60 | 0 | -1 (unsupported) | 1h`},
		"limits": {"", one, `
			limit-rps: 10 | 0.5 (refused)
			limit-connections: 1 | many (refused)
			limit-rate: 1000 | 1m
			limit-rate-after: 1 | 1m`},
		"rates": {"limit-rpm=1 | limit-burst-multiplier=1", []request{get(page), get(page), get(page)}, `
			limit-rpm: 1 | 0 | x (refused)
			limit-burst-multiplier: 2 | x
			limit-allowlist: 203.0.113.0/24 | x (refused)
			limit-whitelist: 203.0.113.7`},
		"backends": {"", one, `
			backend-protocol: HTTP | https | H2C | AUTO_HTTP (unsupported)
			proxy-connect-timeout: 1 | 1s
			proxy-send-timeout: 1 | 1s
			proxy-read-timeout: 1 | 1s
			proxy-http-version: 1.1 | 1.0 (unsupported) | 2
			connection-proxy-header: keep-alive | close | upgrade (refused)
			upstream-vhost: inner.test:81 | $service_name.$namespace | a b (refused)
			upstream-hash-by: $request_uri | $host:$uri (refused)
			upstream-hash-by-subset: false | x (refused)
			upstream-hash-by-subset-size: 2 | x (refused)
			load-balance: ewma | least_conn (refused)
			service-upstream: false | x
			ssl-passthrough: true | x (refused)
			ssl-ciphers: HIGH:!aNULL | HIGH, MEDIUM (refused)
			ssl-prefer-server-ciphers: true | x
			enable-access-log: false | x
			custom-headers: default/headers | default/unlisted (refused) | default/missing`},
		"TLS with backends": {"backend-protocol=HTTPS | proxy-ssl-secret=default/ca | proxy-ssl-name=wrong.test", one, `
			proxy-ssl-secret: ca | default/missing
			proxy-ssl-verify: on | On | true
			proxy-ssl-verify-depth: 2 | x
			proxy-ssl-server-name: on | true
			proxy-ssl-name: a b
			proxy-ssl-protocols: TLSv1.3 | TLSv1 TLSv1.2
			proxy-ssl-ciphers: HIGH | HIGH,MEDIUM`},
		"attempts": {"proxy-next-upstream=http_503", []request{get(page).answeredWith(503)}, `
			proxy-next-upstream: off | error,http_503 | http_503 http_418
			proxy-next-upstream-tries: 2 | 1 | x
			proxy-next-upstream-timeout: 30 | 30s`},
		"affinity": {"affinity=cookie", one, `
			affinity: cookie | Cookie (refused) | ip
			affinity-mode: persistent | x
			affinity-canary-behavior: legacy | x
			session-cookie-name: route | my.route | a+b
			session-cookie-path: /a | /a;Secure
			session-cookie-domain: app.test | .app.test | *.app.test
			session-cookie-samesite: None | strict (refused) | x
			session-cookie-max-age: 60 | 1h
			session-cookie-expires: 60 | 1h
			session-cookie-change-on-failure: true | x
			session-cookie-conditional-samesite-none: true | x`},
		"affinity without TLS": {"affinity=cookie | ssl-redirect=false", plain, `session-cookie-secure: true | x`},
		"canaries": {"canary=true", []request{get(page, "X-New: always", "Cookie: new=always")}, `
			canary: true | yes
			canary-weight: 100 | 0 | 200 | 100%
			canary-weight-total: 1000 | x
			canary-by-header: X-New | x_new | X-Other | X-New;
			canary-by-cookie: new | NEW | new=always`},
		"canaries by a header": {"canary=true | canary-by-header=X-New",
			[]request{get(page, "X-New: a@b"), get(page, "X-New: always")}, `
			canary-by-header-value: a | a@b (refused)
			canary-by-header-pattern: ^a.b$ | @ (refused) | (`},
		"errors": {"default-backend=pages | custom-http-errors=404", []request{get(page).answeredWith(404)}, `
			custom-http-errors: 404,503 | 503 | 503, 404 | 404, | 302,404 (refused) | 4xx (refused)
			default-backend: missing | default/pages (refused)
			disable-proxy-intercept-errors: true | x`},
		"bodies": {"", []request{{method: "POST", url: page, body: strings.Repeat("a", 1500<<10)}}, `
			proxy-body-size: 2m | 2M | 0 | 1400k | 1g | 2097152 | 1MB | 2Mi | 2.5m | 2m\s | 2 m
			proxy-body-size: 2097152b (refused) | -1`},
		"buffers": {"", []request{{method: "POST", url: page, body: strings.Repeat("a", 300_000), chunked: true}}, `
			proxy-request-buffering: off | Off (refused) | false
			client-body-buffer-size: 1m | 1MB (refused)
			proxy-buffering: on | true
			proxy-buffer-size: 16k | 16KB
			proxy-buffers-number: 8 | x
			proxy-busy-buffers-size: 8k | x
			proxy-max-temp-file-size: 0 | x`},
		"responses": {"proxy-redirect-to=https://b/",
			[]request{get(page).answeredWith(302, "Location: http://a/x", "Set-Cookie: a=1; Domain=a; Path=/a")}, `
			proxy-redirect-from: http://a/ | off | ~^http://a/
			proxy-redirect-to: https://$host/
			proxy-cookie-domain: a b | off | a | a $host
			proxy-cookie-path: /a /b | off | /a "/b; Secure"`},
		"mirrors": {"mirror-target=http://" + machineAddr + ":8080$request_uri",
			[]request{{method: "POST", url: page, body: "text", mirror: machineAddr}}, `
			mirror-target: http://` + machineAddr + `:8080/copy
			mirror-host: copy.test | a b
			mirror-request-body: on | false`},
	} {
		t.Run(name, func(t *testing.T) { compare(t, tr.ofAnnotations()) })
	}
}
