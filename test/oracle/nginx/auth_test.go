//go:build linux

package nginx

import (
	"fmt"
	"strings"
	"testing"
)

const ssoURL = "http://sso.default.svc.cluster.local"

// signInRequests are those of a user who is known, unknown, and not allowed, and one during a failure.
func signInRequests(known ...string) []request {
	page := func(status int, want string, header ...string) request {
		return request{url: "http://app.test/page", header: []string{"Cookie: session=1", "Remote-User: forged"},
			answers: answers{"sso": {status: status, header: header}}, expect: outcome{"status": want}}
	}
	return []request{page(200, "200", known...), page(401, "302", "Set-Cookie: state=1", "X-Vouch-Err: no-jwt"),
		page(403, "403"), page(302, "500", "Location: /elsewhere")}
}

func externalName(name, target string) string {
	return fmt.Sprintf("\n---\n{apiVersion: v1, kind: Service, metadata: {namespace: default, name: %s}, "+
		"spec: {type: ExternalName, externalName: %s}}\n---\n", name, target)
}

func TestAuthentik(t *testing.T) {
	const signIn = "http://app.test/outpost.goauthentik.io/start?rd=$scheme://$http_host$escaped_request_uri"
	const path, forwardedHost = "/outpost.goauthentik.io/auth/nginx", "proxy_set_header X-Forwarded-Host $http_host;"
	compare(t, installation{services: []string{"sso"},
		annotations: map[string]string{"auth-url": "http://outpost.default.svc.cluster.local:80" + path,
			"auth-signin": signIn, "auth-response-headers": "Set-Cookie,X-authentik-username,Remote-User",
			"auth-snippet": forwardedHost},
		manifests: externalName("outpost", "sso.default.svc.cluster.local") +
			ingress("outpost", nil, "app.test Prefix /outpost.goauthentik.io outpost"),
		requests: append(signInRequests("X-authentik-username: ann", "Set-Cookie: session=2"),
			request{url: "http://app.test/outpost.goauthentik.io/start", expect: outcome{"body": "sso"}})})
}

func TestAuthelia(t *testing.T) {
	compare(t, installation{services: []string{"sso"},
		annotations: map[string]string{"auth-url": ssoURL + "/api/authz/auth-request", "auth-method": "GET",
			"auth-signin": "https://login.test?rm=$request_method", "auth-response-headers": "Remote-User,Remote-Groups",
			"auth-proxy-set-headers": "default/sso-headers"},
		manifests: configMap("sso-headers", map[string]string{"X-Forwarded-Method": "$request_method", "X-Tenant": "shop",
			"Cookie": ""}),
		requests: append(signInRequests("Remote-User: ann", "Remote-Groups: dev,ops"),
			request{method: "POST", url: "http://app.test/page", body: "text", header: []string{"X-Request-ID: mine"},
				expect: outcome{"sso header X-Request-Id": "mine", "sso header X-Forwarded-Method": "POST"}})})
}

func TestOAuth2Proxy(t *testing.T) {
	const signIn = "http://$host/oauth2/start?rd=$escaped_request_uri"
	compare(t, installation{services: []string{"sso"},
		annotations: map[string]string{"auth-url": ssoURL + "/oauth2/auth?allowed_groups=dev", "auth-signin": signIn,
			"auth-response-headers": "Authorization, X-Auth-Request-Email"},
		requests: signInRequests("Authorization: Bearer 1", "X-Auth-Request-Email: ann@app.test")})
}

func TestVouch(t *testing.T) {
	const signIn = "https://login.test/login?url=$scheme://$http_host$request_uri&error=$auth_resp_err"
	const variable = "auth_request_set $auth_resp_err $upstream_http_x_vouch_err;\n"
	compare(t, installation{services: []string{"sso"},
		annotations: map[string]string{"auth-url": ssoURL + "/validate", "auth-signin": signIn,
			"auth-response-headers": "X-Vouch-User", "configuration-snippet": variable},
		requests: signInRequests("X-Vouch-User: ann")})
}

func TestAuthCache(t *testing.T) {
	const key = "$cookie_session$http_authorization"
	ask := func(header string, a answer, status string, asked bool) request {
		r := request{url: "http://app.test/page", header: strings.Split(header, "\n"), answers: answers{"sso": a},
			expect: outcome{"status": status, "sso request": ""}}
		if asked {
			r.expect["sso request"] = "GET /check HTTP/1.1"
		}
		return r
	}
	ann, denied := answer{header: []string{"Remote-User: ann"}}, answer{status: 403}
	other := ask("Cookie: session=a", denied, "403", true)
	other.url = "http://app.test/other/"
	compare(t, installation{services: []string{"sso"},
		manifests: ingress("app", map[string]string{"auth-url": ssoURL + "/check", "auth-cache-key": key,
			"auth-response-headers": "Remote-User"}, "app.test Prefix / web", "app.test Prefix /other web"),
		requests: []request{
			ask("Cookie: session=a", ann, "200", true), ask("Cookie: x=1; session=a", denied, "200", false), other,
			ask("Cookie: session=b", denied, "403", true), ask("Cookie: session=b", answer{status: 401}, "401", true),
			ask("Cookie: session=b", ann, "401", false),
			ask("Authorization: c", answer{header: []string{"Set-Cookie: a=1"}}, "200", true),
			ask("Authorization: c", answer{header: []string{"Cache-Control: no-store"}}, "200", true),
			ask("Authorization: c", denied, "403", true),
			ask(`Cookie: session={"a":1}`, ann, "200", true), ask(`Cookie: session={"a":2}`, denied, "403", true),
		}})
}

func TestExternalNameBackends(t *testing.T) {
	compare(t, installation{services: []string{"shop/api"},
		manifests: externalName("short", "api.shop") + strings.Replace(externalName("nas", "192.0.2.9"), "}}",
			", ports: [{port: 80, targetPort: 8080}]}}", 1) +
			ingress("app", nil, "app.test Prefix / short", "app.test Prefix /nas nas"),
		requests: []request{{url: "http://app.test/", expect: outcome{"body": "shop/api"}},
			{url: "http://app.test/nas/", expect: outcome{"body": "192.0.2.9", "192.0.2.9 header Host": "app.test"},
				differs: differences{"*": failsThere}}}})
}

func TestNextUpstream(t *testing.T) {
	flaky := answers{"web": {status: 503, then: &answer{body: "second"}}}
	send := func(method string, a answers, status, last string) request {
		return request{method: method, url: "http://app.test/", body: "text", answers: a,
			expect: outcome{"status": status, last + " body": "text"}}
	}
	for conditions, requests := range map[string][]request{
		"error timeout http_503": {send("PUT", flaky, "200", "web#2"), send("POST", flaky, "503", "web"),
			send("PUT", answers{"web": {status: 503}}, "503", "web#3"),
			send("PUT", answers{"web": {status: 500}}, "500", "web")},
		"error http_503 non_idempotent": {send("POST", flaky, "200", "web#2")},
	} {
		t.Run(conditions, func(t *testing.T) {
			compare(t, installation{annotations: map[string]string{"proxy-next-upstream": conditions}, requests: requests})
		})
	}
}
