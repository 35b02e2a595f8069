package proxy

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/test/kit/poll"
)

// nginx starts nginx with the hosts of a configuration, each a name and its locations, and returns its address.
func nginx(t *testing.T, hosts map[string]string) string { return nginxWith(t, "", hosts) }

// nginxWith also takes directives for all hosts.
func nginxWith(t *testing.T, common string, hosts map[string]string) string {
	t.Helper()
	at, dir := nobody(t), t.TempDir()
	config := fmt.Sprintf(`daemon off; master_process off; pid %[1]s/pid; error_log stderr crit; events {}
http { access_log off; client_body_temp_path %[1]s; proxy_temp_path %[1]s;
fastcgi_temp_path %[1]s; uwsgi_temp_path %[1]s; scgi_temp_path %[1]s;
proxy_http_version 1.1;
`, dir) + common
	for name, locations := range hosts {
		config += fmt.Sprintf("server { listen %s; server_name %s; %s }\n", at, name, locations)
	}
	file := filepath.Join(dir, "nginx.conf")
	if err := os.WriteFile(file, []byte(config+"}"), 0o600); err != nil {
		t.Fatal(err)
	}
	startProgram(t, "nginx", "-e", "stderr", "-p", dir, "-c", file)
	poll.Until(t, "nginx to listen", func() bool {
		c, err := net.Dial("tcp", at)
		if err == nil {
			c.Close()
		}
		return err == nil
	})
	return at
}

// nginxBefore is nginx in front of one backend.
func nginxBefore(t *testing.T, backend string) string {
	return nginx(t, map[string]string{"x": "location / { proxy_pass http://" + backend + "; }"})
}

// comparison is a part of a request as clients send it, and as backends get it.
type comparison struct {
	sent, want string
	nginx      string // what its backends get; empty: the same
}

// pathsForBackends has paths as clients send them, and as backends get them: without a rewrite, and with one that
// changes nothing ("/(.*)" to "/$1"). A number is the status of a refusal, and "exact:" the backend of the exact path
// "/exact".
var pathsForBackends = []comparison{
	{"/", "/ /", ""},
	{"/a/b/", "/a/b/ /a/b/", ""},
	{"/300x200/https://example.org/a.png", "/300x200/https://example.org/a.png /300x200/https:/example.org/a.png", ""},
	{"/a///b//", "/a///b// /a/b/", ""},
	{"/a//b?c=//d/../e", "/a//b?c=//d/../e /a/b?c=//d/../e", ""},
	{"/a?b=1;c=%zz&d=%2f", "/a?b=1;c=%zz&d=%2f /a?b=1;c=%zz&d=%2f", ""},
	{"/?", "/? /?", "/? /"},
	{"//a", "/a /a", "//a /a"}, // some backends take a for a host
	{"//", "/ /", "// /"},

	{"/a/./b", "/a/b /a/b", "/a/./b /a/b"},
	{"/a/b/..", "/a/ /a/", "/a/b/.. /a/"},
	{"/a/../b//c/./d?e=/../f", "/b//c/d?e=/../f /b/c/d?e=/../f", "/a/../b//c/./d?e=/../f /b/c/d?e=/../f"},
	{"/a//../b", "/b /b", "/a//../b /b"}, // RFC 3986 reads it as /a/b
	{"/a/%2e%2E/b", "/b /b", "/a/%2e%2E/b /b"},
	{"/a/../../b", "400 400", ""},
	{"/a/..;/b", "400 400", "/a/..;/b /a/..;/b"},

	{"/%41%2d%7e", "/%41%2d%7e /A-~", ""},
	{"/a%20b+c%2B", "/a%20b+c%2B /a%20b+c+", ""},
	{"/%c3%a9%C3%A9", "/%c3%a9%C3%A9 /%C3%A9%C3%A9", ""},
	{"/%3F%23%25%3b%252F", "/%3F%23%25%3b%252F /%3F%23%25;%252F", ""},
	{"/a;b=1/(c)'d'~!$&*,=:@[e]", "/a;b=1/(c)'d'~!$&*,=:@[e] /a;b=1/(c)'d'~!$&*,=:@[e]", ""},
	{"/%5B%7B%22", "/%5B%7B%22 /[%7B%22", ""},
	{"/a%2Fb%2f", "/a%2Fb%2f /a%2Fb%2F", "/a%2Fb%2f /a/b/"}, // a name with a slash stays one name
	{"/%40b%2Fc%252F%25", "/%40b%2Fc%252F%25 /@b%2Fc%252F%25", "/%40b%2Fc%252F%25 /@b/c%252F%25"},
	{"/a%2F..%2Fb", "400 400", "/a%2F..%2Fb /b"},
	{"/é|{%2F", "/%C3%A9%7C%7B%2F /%C3%A9%7C%7B%2F", "/é|{%2F /%C3%A9%7C%7B/"},
	{"/a#b", "/a%23b /a%23b", "/a#b /a"},
	{"/a%5cb", "/a%5cb /a%5Cb", ""},
	{"/a%5c..%5cb", "400 400", "/a%5c..%5cb /a%5C..%5Cb"},
	{"/a%0ab", "/a%0ab /a%0Ab", "/a%0ab /a"},
	{"/%00", "400 400", ""},
	{"/%zz", "400 400", ""},

	{"http://HOST/a//b", "/a//b /a/b", ""},
	{"http://HOST", "/ /", ""},
	{"http://HOST?a=1", "/?a=1 /?a=1", ""},
	{"*", "400 400", ""},

	{"/exact", "exact:/exact /exact", ""},
	{"/%65xact", "exact:/%65xact /exact", ""},
	{"/a/../exact", "exact:/exact /exact", "exact:/a/../exact /exact"},
	{"/exact/", "/exact/ /exact/", ""},
	{"/exact//", "/exact// /exact/", ""},
}

// pathsAt sends a path to both hosts, and returns what their backends have got.
func pathsAt(t *testing.T, addr, path string) string {
	t.Helper()
	var got []string
	for _, host := range []string{"plain", "rewritten"} {
		request := fmt.Sprintf("GET %s HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n",
			strings.ReplaceAll(path, "HOST", host), host)
		head, body, _ := strings.Cut(answersTo(t, addr, request), "\r\n\r\n")
		if status := statusLine.FindStringSubmatch(head); status != nil && status[1] != "200" {
			body = status[1]
		}
		got = append(got, body)
	}
	return strings.Join(got, " ")
}

func TestPathsForBackends(t *testing.T) {
	w := start(t, nil)
	i := w.serve("plain", sayingPath(t, ""))
	w.edit(func(e *model.Editor) { e.SetService(newService("exact", sayingPath(t, "exact:"))) })
	w.change(i, func(i *model.Ingress) {
		i.Rules = append(i.Rules, model.IngressRule{Host: "plain", Paths: []model.IngressPath{
			{Path: "/exact", Type: model.PathExact, Backend: model.IngressBackend{Service: "exact", Port: 80}},
		}})
	})
	i = w.serve("rewritten", sayingPath(t, ""))
	w.change(i, func(i *model.Ingress) {
		i.Rules = []model.IngressRule{{Host: "rewritten", Paths: []model.IngressPath{
			{Path: "/(.*)", Backend: model.IngressBackend{Service: "rewritten", Port: 80}},
		}}}
		i.EditPolicy().Rewrite = model.Template{{Literal: "/"}, {Variable: "1"}}
	})
	for _, c := range pathsForBackends {
		if got := pathsAt(t, w.plain, c.sent); got != c.want {
			t.Errorf("%s: backends get %s, want %s", c.sent, got, c.want)
		}
	}
}

// TestPathsForBackendsOfNginx asks nginx itself, with the locations that ingress-nginx writes for the same Ingresses.
func TestPathsForBackendsOfNginx(t *testing.T) {
	root, exact := sayingPath(t, ""), sayingPath(t, "exact:")
	at := nginx(t, map[string]string{
		"plain": fmt.Sprintf(`location "/" { proxy_pass http://%s; }
			location = "/exact" { proxy_pass http://%s; }`, root, exact),
		"rewritten": fmt.Sprintf(`location ~* "^/(.*)" { rewrite "(?i)/(.*)" /$1 break; proxy_pass http://%s; }`, root),
	})
	for _, c := range pathsForBackends {
		if got, want := pathsAt(t, at, c.sent), cmp.Or(c.nginx, c.want); got != want {
			t.Errorf("%s: backends get %s, want %s", c.sent, got, want)
		}
	}
}

// sayingPath is a backend that answers with its name and the address in the request line.
func sayingPath(t *testing.T, name string) string {
	return backend(t, func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, name+r.RequestURI) })
}

// headersForBackends has headers as clients send them, and as backends get them. Those that backends always get, with
// the same values, are left out.
var headersForBackends = []comparison{
	{"Accept: a", "Accept: a", ""},
	{"X-Forwarded-For: 1.1.1.1\nX-Forwarded-For: 2.2.2.2", "X-Original-Forwarded-For: 1.1.1.1, 2.2.2.2", ""},
	{"X-Forwarded-Host: a\nX-Original-Forwarded-Host: b", "X-Original-Forwarded-Host: a", ""},
	{"X-Original-Forwarded-Host: b\nX-Original-Forwarded-For: 1.1.1.1", "none", ""},
	{"X-Real-Ip: 1.1.1.1\nX-Scheme: https\nX-Forwarded-Proto: https", "none", ""},
	{"X-Forwarded-Scheme: https\nX-Forwarded-Port: 1", "none", ""},
	{"X-Request-Id: 1\nX-Request-Id: 2", "X-Request-Id: 1", ""},
	{"X-Request-Id:", "X-Request-Id: RANDOM", ""},
	{"X-Forwarded-Prefix: /a\nX-Forwarded-Server: b", "X-Forwarded-Prefix: /a; X-Forwarded-Server: b", ""},
	{"X_Real_Ip: 1.1.1.1\nX.Real.Ip: 1.1.1.1\nProxy: a", "none", ""},
	{"Forwarded: for=1.1.1.1", "none", "Forwarded: for=1.1.1.1"},
	{"Host: X:80", "Host: X:80; X-Forwarded-Host: X:80", ""},
	{"X-Empty:\nX-Latin: \xe9", "X-Empty: ; X-Latin: \xe9", ""},
	{"Cookie: a=1\nCookie: b=2\nX-Two: 1\nX-Two: 2", "Cookie: a=1 | b=2; X-Two: 1 | 2", ""},
	{"Authorization: Bearer a\nRange: bytes=0-1", "Authorization: Bearer a; Range: bytes=0-1", ""},
	{"Authorization: Bearer a\nAuthorization: Bearer b", "400", ""}, // which one has been checked?
	{"Connection: X-Mine\nX-Mine: 1\nKeep-Alive: 5", "none", "X-Mine: 1"},
}

var randomID = regexp.MustCompile("[0-9a-f]{32}")

// headersAt returns the headers that a backend gets for a request, without those in usual.
func headersAt(t *testing.T, addr, sent, usual string) string {
	t.Helper()
	request := "GET / HTTP/1.1\r\nConnection: close\r\n" + strings.ReplaceAll(sent, "\n", "\r\n") + "\r\n"
	for _, always := range []string{"Host: x", "X-Request-Id: 0"} {
		if name, _, _ := strings.Cut(always, " "); !strings.Contains(request, "\n"+name) {
			request += always + "\r\n"
		}
	}
	answer := answersTo(t, addr, request+"\r\n")
	if status := statusLine.FindStringSubmatch(answer); status != nil && status[1] != "200" {
		return status[1]
	}
	_, body, _ := strings.Cut(answer, "\r\n\r\n")
	got := slices.DeleteFunc(strings.Split(strings.TrimSuffix(body, "\n"), "\n"), func(line string) bool {
		return slices.Contains(strings.Split(usual, "; "), line)
	})
	return cmp.Or(randomID.ReplaceAllString(strings.Join(got, "; "), "RANDOM"), "none")
}

func TestHeadersForBackends(t *testing.T) {
	w := start(t, nil)
	w.serve("x", seen(t))
	usual := headersAt(t, w.plain, "X-Usual: 1", "X-Usual: 1")
	for _, c := range headersForBackends {
		if got := headersAt(t, w.plain, c.sent, usual); got != c.want {
			t.Errorf("%q: backends get %q, want %q", c.sent, got, c.want)
		}
	}
}

// TestHeadersForBackendsOfNginx asks nginx itself, with the headers that ingress-nginx adds.
func TestHeadersForBackendsOfNginx(t *testing.T) {
	at := nginx(t, map[string]string{"x": `location / { proxy_pass http://` + seen(t) + `;
		set $id $http_x_request_id; if ($id = "") { set $id $request_id; }
		proxy_set_header Host $http_host; proxy_set_header Connection ""; proxy_set_header X-Request-ID $id;
		proxy_set_header X-Real-IP $remote_addr; proxy_set_header X-Forwarded-For $remote_addr;
		proxy_set_header X-Forwarded-Host $http_host; proxy_set_header X-Forwarded-Port $server_port;
		proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Scheme $scheme;
		proxy_set_header X-Scheme $scheme; proxy_set_header Proxy "";
		proxy_set_header X-Original-Forwarded-For $http_x_forwarded_for;
		proxy_set_header X-Original-Forwarded-Host $http_x_forwarded_host; }`})
	usual := headersAt(t, at, "X-Usual: 1", "X-Usual: 1")
	for _, c := range headersForBackends {
		if got, want := headersAt(t, at, c.sent, usual), cmp.Or(c.nginx, c.want); got != want {
			t.Errorf("%q: backends get %q, want %q", c.sent, got, want)
		}
	}
}
