package proxy

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"minato/internal/model"
)

func TestTheFilterExternalAuth(t *testing.T) {
	describe := func(r *http.Request) string {
		body, _ := io.ReadAll(r.Body)
		text := r.Method + " " + r.Host + r.RequestURI
		for _, name := range strings.Fields("Authorization Cookie X-User X_user X-Group Content-Type") {
			for _, value := range r.Header[name] {
				text += " " + name + "=" + value
			}
		}
		return strings.TrimSpace(text + " " + string(body))
	}
	var asked atomic.Pointer[string]
	others := serviceAt("app", backend(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, describe(r)) })) +
		serviceAt("down") + serviceAt("auth", backend(t, func(w http.ResponseWriter, r *http.Request) {
		asked.Store(new(describe(r)))
		status, _ := strconv.Atoi(cmp.Or(r.URL.RawQuery, "401"))
		w.Header().Set("X-User", "ada")
		if r.URL.Path == "/remove/a" {
			w.Header().Set("X-Envoy-Auth-Headers-To-Remove", "authorization, cookie")
		}
		w.WriteHeader(status)
		fmt.Fprint(w, "the page of the server")
	}))
	auth := func(service, settings string) string {
		return "{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: " + service + ", port: 80}, " +
			settings + "}},"
	}
	const (
		remove = "{type: RequestHeaderModifier, requestHeaderModifier: {remove: [X-User, Cookie, Authorization]}},"
		usual  = "POST x/a?200 Authorization=key"
	)
	plain := auth("auth", "http: {}")
	s, target := startSite(t, nil), freeTarget(t)
	for _, c := range []struct{ name, filters, path, asked, want string }{
		{"the defaults", plain, "/a?200", usual,
			"200 " + usual + " Cookie=c X-User=ada X-Group=forged Content-Type=a/b text"},
		{"a path and lists of headers",
			auth("auth", "http: {path: /check/, allowedHeaders: [cookie], allowedResponseHeaders: [x-user, x-group]}"),
			"/b/../a?200", "POST x/check//a?200 Authorization=key Cookie=c",
			"200 " + usual + " Cookie=c X-User=ada Content-Type=a/b text"},
		{"the server removes headers", auth("auth", "http: {path: /remove}"), "/a?200",
			"POST x/remove/a?200 Authorization=key", "200 POST x/a?200 X-User=ada"},
		{"headers change before", remove + plain, "/a?200", "POST x/a?200", "200 POST x/a?200 X-User=ada X-Group"},
		{"headers change after", plain + remove, "/a?200", usual, "200 POST x/a?200 X-Group"},
		{"the body", remove + auth("auth", "forwardBody: {maxSize: 4}"), "/a?200", "POST x/a?200 text",
			"200 POST x/a?200 X-User=ada X-Group=forged Content-Type=a/b text"},
		{"too large a body", auth("auth", "forwardBody: {maxSize: 3}"), "/a?200", "", "413"},
		{"a denial", remove + plain, "/a?403", "POST x/a?403", "403 the page of the server"},
		{"only 200 lets in", remove + plain, "/a?202", "POST x/a?202", "202 the page of the server"},
		{"another reading of the path", remove + plain, "/a;b", "POST x/a;b", "401"},
		{"a redirect", remove + plain + "{type: RequestRedirect, requestRedirect: {}}", "/a", "POST x/a", "401"},
		{"the server fails", remove + plain, "/a?503", "POST x/a?503", "500"},
		{"it has no endpoint", auth("down", ""), "/a?200", "", "500"},
		{"it does not exist", auth("missing", ""), "/a?200", "", "500"},
		{"it has no grant", auth("auth, namespace: b", ""), "/a?200", "", "500"},
		{"gRPC", strings.Replace(plain, "HTTP", "GRPC", 1), "/a?200", "", "500"},
	} {
		s.open(target, others, within("b", others), gatewayAt("g", 80, target, plainListener), routeTo("g", "HTTPRoute", "r",
			"{matches: [{path: {value: /a}}], filters: ["+c.filters+"], "+refs("app")+"},"+to("app")))
		asked.Store(new(""))
		head, body, _ := strings.Cut(s.raw("POST "+c.path+" HTTP/1.0\r\nHost: x\r\nAuthorization: key\r\nCookie: c\r\n"+
			"X-User: forged\r\nX_User: forged\r\nX-Group: forged\r\nContent-Type: a/b\r\nContent-Length: 4\r\n\r\ntext"),
			"\r\n\r\n")
		begins(t, c.name, strings.Fields(head)[1]+" "+body, c.want)
		if got := *asked.Load(); got != c.asked {
			t.Errorf("%s: the server was asked %q, want %q", c.name, got, c.asked)
		}
	}
}

// nginx 1.31 gives the backend what a class that was taken over does. It also joins the lines of Set-Cookie.
func TestOnlyAnIngressJoinsTheRepeatedHeadersOfAuthentication(t *testing.T) {
	auth := backend(t, func(w http.ResponseWriter, _ *http.Request) {
		maps.Copy(w.Header(), http.Header{"X-Group": {"a", "b"}, "Cookie": {"a=1", "b=2"}, "X-Empty": {""},
			"Set-Cookie": {"s=1; Path=/", "t=2"}})
	})
	app := backend(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%q %q %q %q", r.Header["X-Group"], r.Header["Cookie"], r.Header["X-Empty"], r.Header["X-Variable"])
	})
	forged := []string{"X-Group: forged", "Cookie: c=3", "X-Empty: forged"}
	w := start(t, nil)
	w.edit(func(e *model.Editor) { e.SetService(newService("auth", auth)) })
	i := w.change(w.serve("x", app), func(i *model.Ingress) {
		*i.EditPolicy() = annotated(t, map[string]string{"auth-url": "http://auth.default.svc/",
			"auth-response-headers": "X-Group,Cookie,X-Empty,x-group"})
		i.EditPolicy().RequestHeaders = []model.Header{{Name: "X-Variable",
			Value: model.Template{{Variable: "upstream_http_x_group"}}}}
	})
	res, body := w.send(http.MethodGet, "http://x/", forged...)
	begins(t, "an Ingress", fmt.Sprintf("%s %q", body, res.Header["Set-Cookie"]),
		`["a, b"] ["a=1; b=2"] [] ["a, b"] ["s=1; Path=/" "t=2"]`)
	w.change(i, func(i *model.Ingress) { i.TakenOverConfig = new(model.ProxyConfig) })
	_, body = w.send(http.MethodGet, "http://x/", forged...)
	begins(t, "a class that was taken over", body, `["a, b"] ["a=1, b=2"] [] ["a, b"]`)
	w.stop()

	s := startRoutes(t, "{filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, http: {}, "+
		"backendRef: {name: auth, port: 80}}}], "+refs("app")+"}", serviceAt("auth", auth), serviceAt("app", app))
	_, body = s.send(http.MethodGet, "http://x/", forged...)
	begins(t, "a Gateway", body, `["a" "b"] ["a=1" "b=2"] [""]`)
}

func TestAnExternalAuthServerCannotSetControlHeaders(t *testing.T) {
	auth := backend(t, func(w http.ResponseWriter, _ *http.Request) {
		maps.Copy(w.Header(), http.Header{"X-User": {"ada"}, "Expect": {"x"}, "Http2-Settings": {"x"}, "Authority": {"x"},
			"Proxy-Authorization": {"x"}, "Connection": {"X-Hop"}, "X-Hop": {"x"}})
	})
	app := backend(t, func(w http.ResponseWriter, r *http.Request) {
		for name, values := range r.Header {
			if values[0] == "x" && !strings.HasPrefix(name, "X-Forwarded") {
				fmt.Fprint(w, name, " ")
			}
		}
		fmt.Fprint(w, r.Header.Get("X-User"))
	})

	s, target := startSite(t, nil), freeTarget(t)
	for _, names := range []string{"", "X-User, Expect, HTTP2-Settings, Authority, Proxy-Authorization, X-Hop"} {
		s.open(target, serviceAt("auth", auth), serviceAt("app", app), gatewayAt("g", 80, target, plainListener),
			routeTo("g", "HTTPRoute", "r", "{filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, http: "+
				"{allowedResponseHeaders: ["+names+"]}, backendRef: {name: auth, port: 80}}}], "+refs("app")+"}"))
		_, body := s.send(http.MethodGet, "http://x/")
		begins(t, "with the list "+names, body, "ada")
	}
}
