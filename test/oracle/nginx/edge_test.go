//go:build linux

package nginx

import (
	"testing"
)

func get(url string, header ...string) request { return request{url: url, header: header} }

func (r request) expecting(field, value string) request {
	r.expect = outcome{field: value}
	return r
}

func (r request) answered(a answer) request {
	r.answers = answers{"web": a}
	return r
}

func (r request) differing(d differences) request {
	r.differs = d
	return r
}

// unlikeNginx lets all fields differ. The request then expects something of minato.
func (r request) unlikeNginx(d difference) request { return r.differing(differences{"*": d}) }

func compareAll(t *testing.T, cases map[string]installation) {
	for name, c := range cases {
		t.Run(name, func(t *testing.T) { compare(t, c) })
	}
}

func TestWhoTheClientIs(t *testing.T) {
	const app, realIP = "http://app.test/", "web header X-Real-Ip"
	claims := []string{"X-Forwarded-For: 192.0.2.1, 10.1.1.1", "X-Forwarded-Proto: https", "X-Forwarded-Port: 8443",
		"X-Forwarded-Host: shop.test, inner.test", "X-Real-IP: 192.0.2.9", "X-Scheme: https"}
	inner := func(r request) request {
		r.from = "10.0.0.1"
		return r
	}
	compareAll(t, map[string]installation{
		"nobody is believed": {requests: []request{get(app, claims...).expecting(realIP, clientAddr),
			get(app, "Forwarded: for=192.0.2.1").differing(differences{
				"web header Forwarded": trustedHeaders})}},
		"use-forwarded-headers": {keys: map[string]string{"use-forwarded-headers": "true"},
			requests: []request{get(app, claims...).expecting(realIP, "192.0.2.1"), get(app),
				get(app, "X-Forwarded-Proto: https"), get(app, "X-Forwarded-For: 192.0.2.1:4711"),
				get(app, "X-Forwarded-For: unknown, 192.0.2.1"), get(app, "X-Forwarded-For: 192.0.2.1, unknown"),
				get(app, "X-Forwarded-For: 192.0.2.1, 2001:db8::1"), get(app, "X-Forwarded-For: [2001:db8::1]:80"),
				get(app, "X-Forwarded-Proto: wss")}},
		"proxy-real-ip-cidr": {keys: map[string]string{"use-forwarded-headers": "true", "proxy-real-ip-cidr": "10.0.0.0/8",
			"compute-full-forwarded-for": "true"},
			requests: []request{get(app, claims...).expecting(realIP, clientAddr), inner(get(app)),
				inner(get(app, claims...)).expecting(realIP, "192.0.2.1"),
				inner(get(app, "X-Forwarded-For: 192.0.2.5, 192.0.2.1")).expecting(realIP, "192.0.2.1"),
				inner(get(app, "X-Forwarded-For: 10.2.2.2, 10.1.1.1")).expecting(realIP, "10.2.2.2")}},
		"enable-real-ip with a list": {annotations: map[string]string{"allowlist-source-range": "192.0.2.0/24"},
			keys: map[string]string{"enable-real-ip": "true", "forwarded-for-header": "CF-Connecting-IP"},
			requests: []request{get(app, claims...).expecting("status", "403"),
				get(app, append([]string{"CF-Connecting-IP: 192.0.2.7"}, claims...)...).expecting(realIP, "192.0.2.7")}},
		"force-ssl-redirect behind a proxy": {
			keys: map[string]string{"use-forwarded-headers": "true", "force-ssl-redirect": "true"},
			requests: []request{get(app+"a?b").expecting("status", "308"), get(app+"a", "X-Forwarded-Host: shop.test"),
				get(app, "X-Forwarded-Proto: https").expecting("status", "200"),
				get("https://app.test/a", "X-Forwarded-Proto: http").expecting("status", "308"),
				get(app + "a/")}},
	})
}

func TestHeadersOfAClass(t *testing.T) {
	const app, secure, hsts = "http://app.test/", "https://app.test/", "header Strict-Transport-Security"
	ownHSTS := answer{header: []string{"Strict-Transport-Security: max-age=5"}}
	talkative := answer{header: []string{"Server: gunicorn", "X-Powered-By: PHP", "X-Frame-Options: DENY", "X-Pad: x"}}
	odd := []string{"X_Under: 1", "X.Dot: 2", "X-Plain: 3"}
	compareAll(t, map[string]installation{
		"by default": {requests: []request{get(secure).expecting(hsts, "max-age=31536000; includeSubDomains"),
			get(secure).answered(ownHSTS), get(app).answered(ownHSTS), get(app).answered(talkative),
			get(app, odd...).expecting("web header X_under", ""), get("https://unknown.test/").expecting("status", "404"),
			get(app, "Proxy: evil", "TE: gzip", "Keep-Alive: 5", "X-Twice: 1", "X-Twice: 2", "X-Empty:"),
			get(app, "Proxy-Authorization: Basic YTpi").differing(differences{
				"web header Proxy-Authorization": hopByHop})}},
		"hsts": {keys: map[string]string{"hsts-max-age": "60", "hsts-include-subdomains": "false", "hsts-preload": "true"},
			requests: []request{get(secure).expecting(hsts, "max-age=60; preload"), get(app).expecting(hsts, "")}},
		"no hsts": {keys: map[string]string{"hsts": "false"},
			requests: []request{get(secure).expecting(hsts, "")}},
		"added and hidden": {
			keys: map[string]string{"add-headers": "default/out", "proxy-set-headers": "default/in",
				"hide-headers": "X-Powered-By", "proxy-add-original-uri-header": "true", "generate-request-id": "false"},
			manifests: configMap("out", map[string]string{"X-Frame-Options": "SAMEORIGIN", "X-Host": "$host"}) +
				configMap("in", map[string]string{"X-Via": "$scheme $remote_addr", "X-Gone": ""}),
			requests: []request{get(app+"a?b", "X-Gone: 1", "X-Via: me").answered(talkative).expecting("header X-Powered-By", ""),
				get(app, "X-Request-ID: mine").answered(answer{status: 500}),
				get("http://unknown.test/").expecting("header X-Host", "unknown.test")}},
		"the backend's name": {keys: map[string]string{"allow-backend-server-header": "true", "server-tokens": "true"},
			requests: []request{get(app).answered(talkative).expecting("header Server", "gunicorn")}},
		"underscores": {keys: map[string]string{"enable-underscores-in-headers": "true"},
			requests: []request{get(app, odd...).expecting("web header X_under", "1"),
				get(app, "X_Real_IP: 192.0.2.1").differing(differences{"web header X_real_ip": trustedHeaders})}},
		"invalid names": {keys: map[string]string{"ignore-invalid-headers": "false"},
			requests: []request{get(app, odd...).expecting("web header X.dot", "2")}},
		"blocked clients": {keys: map[string]string{"block-user-agents": `~*bot, "Bad One"`, "block-cidrs": "192.0.2.0/24"},
			requests: []request{get(app, "User-Agent: aBot").expecting("status", "403"), get(app, "User-Agent: bad one"),
				get(app, "User-Agent: Bad One 2").expecting("status", "200"),
				{url: app, from: "192.0.2.1", expect: outcome{"status": "403"}}}},
	})
}

func TestErrorPages(t *testing.T) {
	const app = "http://app.test/"
	failing := func(r request, status int) request {
		r.answers = answers{"web": {status: status, header: []string{"X-Own: 1"}, body: "failed"},
			"pages": {status: status, body: "page"}}
		return r
	}
	compareAll(t, map[string]installation{
		"of the class": {keys: map[string]string{"custom-http-errors": "404,403", "block-cidrs": "192.0.2.0/24"},
			flags: []string{"--default-backend-service=default/pages"}, services: []string{"pages"},
			requests: []request{failing(get(app+"a?b", "Accept: text/html"), 404).expecting("body", "page"),
				failing(get(app), 500).expecting("body", "failed"),
				get(app).answered(answer{status: 404}).expecting("status", "200")}},
		"of an Ingress": {services: []string{"pages"}, annotations: map[string]string{
			"custom-http-errors": "404,403", "default-backend": "pages", "denylist-source-range": "192.0.2.0/24"},
			requests: []request{failing(get(app), 404).expecting("body", "page"),
				failing(request{url: app, from: "192.0.2.1"}, 403).expecting("body", "page"),
				failing(request{url: app, method: "POST", body: "text"}, 404).expecting("pages body", "text"),
				failing(get("https://app.test/"), 404)}},
		"only for errors of the proxy": {services: []string{"pages"}, annotations: map[string]string{
			"custom-http-errors": "404,403", "default-backend": "pages", "denylist-source-range": "192.0.2.0/24",
			"disable-proxy-intercept-errors": "true"},
			requests: []request{failing(get(app), 404).expecting("body", "failed"),
				failing(request{url: app, from: "192.0.2.1"}, 403).expecting("body", "page")}},
		"unknown hosts": {flags: []string{"--default-backend-service=default/pages"}, services: []string{"pages"},
			requests: []request{get("http://unknown.test/a?b").expecting("body", "pages"), get("https://unknown.test/")}},
		"backends that fail": {manifests: ingress("app", nil, "app.test Prefix / web", "app.test Prefix /down down",
			"app.test Prefix /empty empty"),
			requests: []request{get(app+"down").expecting("status", "502"), get(app+"empty").expecting("status", "503"),
				get(app).answered(answer{raw: "HTTP/1.1 200 OK\r\nCut"}).expecting("status", "502").
					differing(differences{"web#*": attemptsAtOne})}},
	})
}
