//go:build linux

package nginx

import (
	"strings"
	"testing"
)

// snippets returns a case with a server-snippet and a configuration-snippet.
func snippets(server, location string, requests ...request) installation {
	return installation{annotations: map[string]string{"server-snippet": server, "configuration-snippet": location},
		requests: requests}
}

// ask returns a request for a path of app.test. want is the status, or else the target that the Service web gets.
func ask(path, want string, header ...string) request {
	r := request{url: "http://app.test" + path, header: header, expect: outcome{"status": want}}
	if strings.HasPrefix(want, "/") {
		r.expect = outcome{"web request": "GET " + want + " HTTP/1.1"}
	}
	return r
}

func (r request) sentFrom(addr string) request {
	r.from = addr
	return r
}

func (r request) answeredWith(status int, header ...string) request {
	r.answers = answers{"web": {status: status, header: header, body: "text"}}
	return r
}

func TestSnippetsThatOnlyTune(t *testing.T) {
	compare(t, snippets("large_client_header_buffers 4 16k; server_tokens off; client_max_body_size 1;",
		"chunked_transfer_encoding off;", ask("/", "/"),
		request{url: "http://app.test/", method: "POST", body: "small", expect: outcome{"status": "200"}}))
}

// ingress-nginx cannot load this case, because it writes the same directives itself.
func TestASnippetLimitsBodies(t *testing.T) {
	c := snippets("client_max_body_size 1;", "proxy_read_timeout 1h; client_max_body_size 10;")
	minato := startMinato(t, c, c.cluster(t))
	for body, want := range map[string]string{"small": "200", "a little too large": "413"} {
		if got := minato.send(t, request{url: "http://app.test/", method: "POST", body: body})["status"]; got != want {
			t.Errorf("%s: got %s, want %s", body, got, want)
		}
	}
}

func TestSnippetSyntax(t *testing.T) {
	compare(t, snippets("", `
		add_header X-A "a \"b\" ; { } # c"; # add_header X-No 1;
		add_header X-B 'it\'s';add_header X-C "ends with \\"; add_header X-D a#b;
		add_header X-E ${host}x${ARG_a}; add_header X-F a\.b"c;
		add_header # a comment with ; and "
		  X-G "";
		if ($arg_a = "1") { return 200 "line\n\ttab \d"; }
		if ( $arg_a ~ "^\d{3}$" ){ return 201; }`,
		ask("/?a=x", "/?a=x"), ask("/?a=1", "200"), ask("/?a=123", "201")))
}

func TestSnippetHeadersOfResponses(t *testing.T) {
	backend := []string{"X-Powered-By: PHP", "X-Debug-A: 1", "X-Debug-B: 2", "X-Policy: own", "Cache-Control: private"}
	compare(t, snippets(`more_set_headers "X-Server: 1" "X-Both: server"; add_header X-Hidden 1;
		proxy_hide_header X-Powered-By; proxy_set_header X-Not-Inherited 1;`, `
		add_header X-Policy added; more_clear_headers X-Policy "X-Debug-*";
		add_header X-Always $request_method always;
		more_set_headers "X-Both: location";
		more_set_headers -s "404 500" "X-Error: $status";
		more_set_headers -t "text/html" "X-Page: 1";
		more_set_headers -s 404 -t text/html "X-Missing-Page: 1";
		if ($uri ~* \.css$) { expires max; }
		if ($arg_own) { add_header X-If 1; more_set_headers "X-More: $server_protocol $server_name"; }
		if ($arg_last) { expires epoch; }`,
		ask("/", "200").answeredWith(200, backend...), ask("/", "404").answeredWith(404, backend...),
		ask("/", "404").answeredWith(404, "Content-Type: text/html; charset=utf-8"),
		ask("/a.CSS", "200").answeredWith(200, backend...), ask("/a.css", "500").answeredWith(500),
		ask("/?own=1", "200"), ask("/?own=0", "200"), ask("/a.css?own=1&last=1", "200")))
}

func TestSnippetHeadersOfRequests(t *testing.T) {
	compare(t, snippets(`more_clear_input_headers "X-Remote-*";`, `
		more_set_input_headers "X-Tenant: one";
		set $first $remote_addr;
		if ($http_x_chain ~ "^(?<hop>[^,]+)") { set $first $hop; }
		proxy_set_header X-First $first; proxy_set_header X-Copy $http_x_tenant; proxy_set_header Accept-Encoding "";
		proxy_set_header X-Line "$request|$https|$content_type";`,
		ask("/a?b", "200", "X-Remote-User: admin", "X-Tenant: two", "Accept-Encoding: gzip"),
		ask("/", "200", "X-Chain: a, b"), ask("/", "200", "Connection: X-Tenant")))
}

func TestSnippetLocations(t *testing.T) {
	c := snippets(`
		add_header X-Server 1 always;
		location /metrics { return 403; }
		location /api { return 410; }
		location = /health { default_type application/json; return 200 '{"ok":true}'; }
		location ^~ /static/ { add_header X-Own 1; return 200 static; }
		location ~ \.php$ { deny all; }
		location ~* ^/old/(.*)$ { return 301 https://new.test/$1$is_args$args; }
		location /office { allow 198.51.100.0/24; deny all; location /office/door { return 204; } }
		location /hidden { internal; return 200 inside; }
		location /door { rewrite ^ /hidden last; }`, "",
		ask("/", "/"), ask("/metrics", "403"), ask("/metricsx/y", "403"), ask("/%6detrics", "403"), ask("//metrics", "403"),
		ask("/Metrics", "/Metrics"), ask("/health", "200"), ask("/health/", "/health/"), ask("/static/a.php", "200"),
		ask("/a.php", "403"), ask("/api/a.php", "403"), ask("/a%2Fb;c.php", "403"), ask("/OLD/a/b?c=d", "301"),
		ask("/api", "200"), ask("/api/x", "200"), ask("/apix", "410"),
		ask("/office", "403"), ask("/office", "404").sentFrom("198.51.100.1"), ask("/office/door", "204"),
		ask("/hidden", "404"), ask("/door", "200"))
	c.manifests = ingress("api", nil, "app.test Prefix /api api")
	compare(t, c)
}

func TestSnippetLocationsBesideRegularExpressions(t *testing.T) {
	const server = `location /lost { return 403; } location ^~ /kept { return 403; } location ~ /first { return 403; }`
	compare(t, installation{annotations: map[string]string{"use-regex": "true", "server-snippet": server},
		keys:     map[string]string{"server-snippet": "location ~ /late { return 403; }"},
		requests: []request{ask("/lost", "/lost"), ask("/kept", "403"), ask("/a/first", "403"), ask("/late", "/late")}})
}

func TestSnippetRewrites(t *testing.T) {
	compare(t, snippets(`
		rewrite ^/.well-known/finger /index.php/finger last;
		rewrite ^/meta$ /public.php?service=meta;
		rewrite ^/gone/(.*)$ https://new.test/$1 permanent;
		rewrite ^/search/(.*)$ $scheme://$host/find?q=$1? redirect;`, `
		rewrite ^/api/(.*) /$1 break;
		rewrite ^/q/(.*) /query?text=$1 break;
		rewrite ^/one$ /two;
		rewrite ^/two$ /three? last;
		rewrite ^/loop(.*) /loop$1x last;
		rewrite "^/count(x{0,9})$" /count$1x last;
		rewrite "^/toomany(x{0,10})$" /toomany$1x last;
		if ($arg_swap) { set $args a=$arg_swap; }
		if ($request_uri ~ ^/raw(/.*)) { return 302 https://new.test$1; }`,
		ask("/.well-known/finger?a=b", "/index.php/finger?a=b"), ask("/meta?a=b", "/public.php?service=meta&a=b"),
		ask("/gone/a/b?c=d", "301"), ask("/search/a%26b?x=y", "302"), ask("/api/one?a", "/one?a"),
		ask("/api/a%20b", "/a%20b"), ask("/q/a%26b", "/query?text=a%26b"), ask("/q/a&b", "/query?text=a&b"),
		ask("/one?a=b", "/three"), ask("/loop", "500"), ask("/count", "/countxxxxxxxxxx"), ask("/toomany", "500"),
		ask("/?swap=1", "/?a=1"), ask("/raw/a%20b?c=d", "302")))
}

func TestARewriteKeepsTheProtectionOfItsNewLocation(t *testing.T) {
	c := snippets(`rewrite ^/side/(.*) /admin/$1;`, `rewrite ^/back/(.*) /admin/$1 last;`,
		ask("/side/x", "403"), ask("/back/x", "403"), ask("/side/x", "200").sentFrom("198.51.100.1"),
		ask("/back/x", "200").sentFrom("198.51.100.1"))
	c.manifests = ingress("admin", map[string]string{"allowlist-source-range": "198.51.100.0/24"},
		"app.test Prefix /admin admin")
	compare(t, c)
}

func TestSnippetsBeforeRewriteTarget(t *testing.T) {
	const snippet = `rewrite ^(/app)$ https://app.test$1/ redirect; rewrite ^/app/keep(.*) /kept$1 break;
		rewrite ^/app/old/(.*) /app/new/$1;`
	compare(t, installation{
		manifests: ingress("app", map[string]string{"rewrite-target": "/$2", "configuration-snippet": snippet},
			"app.test ImplementationSpecific /app(/|$)(.*) web"),
		requests: []request{ask("/app", "302"), ask("/app/x?y", "/x?y"), ask("/app/keep/x", "/kept/x"),
			ask("/app/old/x", "/new/x")}})
}

func TestSnippetAddresses(t *testing.T) {
	c := snippets("allow 192.0.2.0/24; deny all;",
		"deny 198.51.100.1; allow 198.51.100.0/25; deny 198.51.0.0/16; allow all; deny 203.0.113.7;",
		ask("/", "200"), ask("/", "403").sentFrom("198.51.100.1"), ask("/", "200").sentFrom("198.51.100.2"),
		ask("/", "403").sentFrom("198.51.100.200"), ask("/", "403").sentFrom("198.51.7.7"),
		ask("/other/", "403"), ask("/other/", "200").sentFrom("192.0.2.1"))
	c.manifests = ingress("other", nil, "app.test Prefix /other other")
	compare(t, c)
}

func TestSnippetConditions(t *testing.T) {
	compare(t, snippets(`if ($http_user_agent ~* "(bot|crawler)") { return 403; }
		if ($request_uri = /robots.txt) { return 200 "none"; }`, `
		location ~ ^/nested { deny all; }
		set $flags "";
		if ($request_method !~ ^(GET|HEAD)$) { set $flags w; }
		if ($cookie_SID != secret) { set $flags "${flags}a"; }
		if ($flags = wa) { return 401 "who?"; }
		if ($request_uri ~ \.\.) { return 400 "steps"; }
		if ($uri ~ "^/files/(?!public/)") { return 404 "private"; }
		if ($request_method = OPTIONS) { add_header Allow GET; add_header Content-Length 0; return 204; }`,
		ask("/", "403", "User-Agent: A Bot"), ask("/nested/x", "403").unlikeNginx(failsThere), ask("/a/../b", "400"),
		ask("/files/x", "404"), ask("/files/public/x", "200"),
		request{url: "http://app.test/", method: "DELETE", expect: outcome{"status": "401"}},
		request{url: "http://app.test/", method: "DELETE", header: []string{"Cookie: SID=secret"},
			expect: outcome{"status": "200"}},
		request{url: "http://app.test/", method: "OPTIONS", header: []string{"Cookie: SID=secret"},
			expect: outcome{"status": "204"}}))
}

func TestSnippetsOfTheConfigMap(t *testing.T) {
	const (
		top = `map $http_x_kind $kind { default none; A first; "~^b(\d)" b-$1; "" empty; }
			geo $office { default 0; 198.51.100.0/24 1; 198.51.100.9 0; }
			log_format short '$status'; more_set_headers "X-Http: $kind";`
		server = `location = /ping { return 200 pong; }`
		common = `if ($office) { return 200 office; } proxy_set_header X-Is $kind;`
	)
	compare(t, installation{
		keys: map[string]string{"http-snippet": top, "server-snippet": server, "location-snippet": common},
		requests: []request{ask("/", "/"), ask("/", "/", "X-Kind: a"), ask("/", "/", "X-Kind: b7"),
			ask("/ping", "200"), ask("/", "/", "X-Kind: c"),
			ask("/", "200").sentFrom("198.51.100.1"), ask("/", "/").sentFrom("198.51.100.9")}})
}

func TestPathsWithLookAhead(t *testing.T) {
	const path = `/(?!api/)(\w+)/\1/(.*)`
	compare(t, installation{annotations: map[string]string{},
		manifests: ingress("twice", map[string]string{"rewrite-target": "/$1/$2"},
			"app.test ImplementationSpecific "+path+" twice"),
		requests: []request{ask("/api/api/x", "/api/api/x"), ask("/a/b/x", "/a/b/x"),
			{url: "http://app.test/a/A/x", expect: outcome{"twice request": "GET /a/x HTTP/1.1"}}}})
}

func TestRedirectsOfSnippetsToAPath(t *testing.T) {
	compare(t, snippets(`location = /a { return 301 /b; }`, `rewrite ^/c(.*) /$1 redirect;`,
		ask("/a", "301"), ask("/c/other.test?d", "302")))
}

func TestAnAuthSnippetMayAnswerInPlaceOfTheServer(t *testing.T) {
	const snippet = `if ($request_uri ~ ^/public/) { return 200; }`
	c := installation{services: []string{"auth"},
		annotations: map[string]string{"auth-url": "http://auth.default.svc.cluster.local/check", "auth-snippet": snippet,
			"auth-response-headers": "X-User"},
		requests: []request{ask("/public/a", "/public/a", "X-User: admin"), ask("/a", "401")}}
	c.requests[1].answers = answers{"auth": {status: 401}}
	compare(t, c)
}

func TestSnippetsSeeTheClientBehindAProxy(t *testing.T) {
	c := snippets(`location /office { deny 192.0.2.1; } if ($remote_addr = 192.0.2.2) { return 410; }`, "",
		ask("/office", "403", "X-Forwarded-For: 192.0.2.1"), ask("/office", "404", "X-Forwarded-For: 192.0.2.3"),
		ask("/", "410", "X-Forwarded-For: 192.0.2.2"))
	c.keys = map[string]string{"enable-real-ip": "true", "proxy-real-ip-cidr": clientAddr}
	compare(t, c)
}

func TestSnippetsSeeTheCertificateOfTheClient(t *testing.T) {
	c := snippets(`if ($ssl_client_s_dn = "CN=client") { return 410; } return 403;`, "",
		request{url: "https://app.test/", certificate: clientKeys().pair(), expect: outcome{"status": "410"}},
		request{url: "https://app.test/", expect: outcome{"status": "403"}})
	c.tls, c.manifests = true, secret("ca", map[string]string{"ca.crt": testCA().certificate})
	c.annotations["auth-tls-secret"], c.annotations["auth-tls-verify-client"] = "default/ca", "optional"
	compare(t, c)
}

func TestSnippetsOfTheConfigMapProtectTheDefaultBackend(t *testing.T) {
	const text = "location /metrics { return 403; } location ~ php$ { deny all; }"
	compare(t, installation{keys: map[string]string{"server-snippet": text}, services: []string{"pages"},
		flags: []string{"--default-backend-service=default/pages"},
		requests: []request{{url: "http://other.test/metrics", expect: outcome{"status": "403"}},
			get("http://other.test/x.php%0A").expecting("status", "400").unlikeNginx(oddPath),
			{url: "http://other.test/", expect: outcome{"status": "200"}}}})
}
