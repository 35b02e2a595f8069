//go:build linux

package nginx

import "testing"

const theme = "theme.default.svc.cluster.local"

// passing is snippets with the Service theme.
func passing(server, location string, requests ...request) installation {
	c := snippets(server, location, requests...)
	c.services = []string{"theme"}
	return c
}

// passed returns a request for a path of app.test that a server gets as target.
func passed(path, server, target string, header ...string) request {
	return get("http://app.test"+path, header...).expecting(server+" request", "GET "+target+" HTTP/1.1")
}

func (r request) also(field, value string) request {
	r.expect[field] = value
	return r
}

func TestProxyPassPaths(t *testing.T) {
	compare(t, passing(`
		location /css { proxy_pass http://`+theme+`; }
		location /tp-css { proxy_pass http://`+theme+`/css; }
		location /dir/ { proxy_pass http://`+theme+`/; }
		location = /one { proxy_pass http://`+theme+`/other; }
		location ~ \.png$ { proxy_pass http://192.0.2.9:8080; }
		location /new { rewrite ^/new/(.*) /v2/$1?b=2 break; proxy_pass http://`+theme+`/unused; }
		rewrite ^/old/(.*) /tp-css/$1;`, "",
		passed("/css/a%20b.css?v=1", "theme", "/css/a%20b.css?v=1").also("theme header Host", theme),
		passed("/tp-css/a%20b.css?v=1", "theme", "/css/a%20b.css?v=1"), passed("/dir/a", "theme", "/a"),
		passed("/one", "theme", "/other"), passed("/new/a?c=3", "theme", "/v2/a?b=2&c=3"),
		passed("/old/a", "theme", "/css/a"), ask("/", "/"),
		passed("/a.png", "192.0.2.9", "/a.png").also("192.0.2.9 header Host", "192.0.2.9:8080"),
		ask("/dir?a=1", "301").also("header Location", "http://app.test/dir/?a=1")))
}

func TestProxyPassHeadersAndAccess(t *testing.T) {
	redirect := func(path, to, want string) request {
		r := ask(path, "302").also("header Location", want)
		r.answers = answers{"theme": {status: 302, header: []string{"Location: " + to}}}
		return r
	}
	compare(t, passing(`proxy_set_header X-Server 1;
		location /plain { proxy_pass http://`+theme+`/in; add_header X-A 1; }
		location /off { proxy_pass http://`+theme+`; proxy_redirect off; client_max_body_size 3; }
		location /own {
			proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-To $proxy_host;
			proxy_pass http://`+theme+`; allow 192.0.2.0/24; deny all;
		}
		location /tls { proxy_pass https://192.0.2.9:8080; proxy_ssl_server_name on; proxy_ssl_name backend.test; }`,
		"proxy_set_header X-Rule 1; deny 192.0.2.1;",
		passed("/plain", "theme", "/in", "X-Own: 1").also("theme header X-Server", "1").sentFrom("192.0.2.1"),
		passed("/plain", "theme", "/in", "X-Forwarded-For: 10.0.0.1", "X-Forwarded-User: a", "X-Real-IP: 10.0.0.1").
			differing(differences{"theme header X-Forwarded-For": trustedHeaders,
				"theme header X-Forwarded-User": trustedHeaders, "theme header X-Real-Ip": trustedHeaders}),
		passed("/own", "theme", "/own").sentFrom("192.0.2.2").also("theme header Host", "app.test"),
		ask("/own", "403"),
		passed("/tls", "192.0.2.9", "/tls"),
		request{url: "http://app.test/off", method: "POST", body: "long", expect: outcome{"status": "413"}},
		redirect("/plain", "http://"+theme+"/in/a", "http://app.test/plain/a"),
		redirect("/off", "http://"+theme+"/a", "http://"+theme+"/a")))
}

func TestProxyPassWithinAPath(t *testing.T) {
	compare(t, passing("", `deny 192.0.2.1; proxy_set_header X-Rule 1;
		if ($arg_beta) { proxy_pass http://`+theme+`; }
		location /css { proxy_set_header X-Own 1; proxy_pass http://`+theme+`/in; }`,
		passed("/a?beta=1", "theme", "/a?beta=1").also("theme header Host", "app.test"),
		passed("/css/a", "theme", "/in/a").also("theme header Host", theme).unlikeNginx(failsThere), ask("/a", "/a"),
		ask("/a?beta=1", "403").sentFrom("192.0.2.1"), ask("/css", "403").sentFrom("192.0.2.1").unlikeNginx(failsThere)))
}

func TestSubFilter(t *testing.T) {
	page := func(kind, body, want string) request {
		r := get("http://app.test/", "Accept-Encoding: gzip").expecting("body", want)
		r.answers = answers{"web": {body: body, header: []string{"Content-Type: " + kind, `ETag: "1"`,
			"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT", "Accept-Ranges: bytes"}}}
		return r
	}
	head := page("text/html", "a", "")
	head.method = "HEAD"
	compressed := snippets("", "sub_filter a b;", page("text/html", "aa", "ba").also("header Content-Encoding", "gzip"))
	compressed.keys = map[string]string{"use-gzip": "true"}
	compareAll(t, map[string]installation{
		"once": snippets("", `proxy_set_header Accept-Encoding ""; sub_filter '</body>' '<a href="//$host"></body>';
			sub_filter a b;`,
			page("text/html; charset=utf-8", "aa</BODY></body></b", `ba<a href="//app.test"></body></body></b`).
				also("header Etag", ""),
			page("text/css", "a", "a").also("header Etag", `"1"`), page("text/html", "", ""), head),
		"all, with inherited pairs": snippets(`sub_filter $host b; sub_filter $arg_none c; sub_filter_types text/css;`,
			"sub_filter_once off; sub_filter_last_modified on;",
			page("text/css", "app.test APP.test", "b b").also("header Etag", `W/"1"`),
			page("text/html", "app.test", "b"), page("text/plain", "app.test", "app.test")),
		"own pairs hide outer ones": snippets("sub_filter a b;", "sub_filter_types *; sub_filter c '';",
			page("text/plain", "ac", "a")),
		"before compression": compressed,
	})
}

func TestProxyPassKeepsBlockedClientsOut(t *testing.T) {
	c := passing(`location /css { proxy_pass http://`+theme+`; }`, "",
		passed("/css", "theme", "/css"), ask("/css", "403").sentFrom("192.0.2.1"))
	c.keys = map[string]string{"block-cidrs": "192.0.2.0/24"}
	compare(t, c)
}

func TestProxyPassWithinAPathAsksForAuthentication(t *testing.T) {
	const refuses = `if ($http_x_bad) { return 403; }`
	unknown := ask("/css", "401")
	unknown.answers = answers{"auth": {status: 401}}
	c := passing("", `location /css { proxy_set_header X-Own 1; proxy_pass http://`+theme+`; }`,
		passed("/css", "theme", "/css").unlikeNginx(failsThere), ask("/css", "403", "X-Bad: 1").unlikeNginx(failsThere),
		unknown.unlikeNginx(failsThere))
	c.services, c.annotations["auth-snippet"] = append(c.services, "auth"), refuses
	c.annotations["auth-url"] = "http://auth.default.svc.cluster.local/check"
	compare(t, c)
}
