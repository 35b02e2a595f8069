package proxy

import (
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"minato/internal/model"
	annotation "minato/internal/source/nginx"
)

// annotated returns the policy for annotations of ingress-nginx, whose names are without the prefix.
func annotated(t *testing.T, annotations map[string]string) model.RoutePolicy {
	t.Helper()
	all := map[string]string{}
	for name, value := range annotations {
		all[annotation.AnnotationPrefix+name] = value
	}
	s := annotation.ParseAnnotations(nil, "default", all)
	if len(s.FailClosedReasons)+len(s.Findings) > 0 {
		t.Fatalf("%q: closed %q, problems %q", annotations, s.FailClosedReasons, s.Findings)
	}
	return s.Policy
}

// withPasswords returns a file of passwords as the proxy takes it, and as directives for nginx.
func withPasswords(t *testing.T, file string) (_ model.Passwords, directives string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "passwords")
	if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	users, _ := annotation.ParseHtpasswd(file)
	check := func(_ context.Context, l model.Login) bool { return users.CheckPassword(l.User, l.Password) }
	return model.HidePasswords(check),
		fmt.Sprintf(`auth_basic "Staff"; auth_basic_user_file %s; proxy_set_header Authorization "";`, path)
}

// login is the header for "user:password"; empty for an empty text.
func login(credentials string) string {
	if credentials == "" {
		return ""
	}
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(credentials)) + "\r\n"
}

// answerOf sends a GET request. It returns the status and the body of the answer.
func answerOf(t *testing.T, addr, host, target, headers string) (status, body string) {
	t.Helper()
	answer := answersTo(t, addr, fmt.Sprintf("GET %s HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n%s\r\n",
		target, host, headers))
	m := statusLine.FindStringSubmatch(answer)
	if m == nil {
		t.Fatalf("%s%s at %s: the answer is %q", host, target, addr, answer)
	}
	_, body, _ = strings.Cut(answer, "\r\n\r\n")
	return m[1], body
}

// TestSatisfyAsInNginx compares every combination of the checks with the location that ingress-nginx writes for it.
func TestSatisfyAsInNginx(t *testing.T) {
	app := saying(t, "app")
	server := backend(t, func(w http.ResponseWriter, r *http.Request) {
		status, _ := strconv.Atoi(r.Header.Get("X-Verdict"))
		w.WriteHeader(status)
	})
	passwords, basic := withPasswords(t, "ada:{PLAIN}secret\n")
	const here, elsewhere = "127.0.0.0/8", "192.0.2.0/24"
	type option struct {
		annotations map[string]string
		directives  string
	}
	list := func(name, directives string) []option {
		return []option{{}, {map[string]string{name: here}, fmt.Sprintf(directives, here)},
			{map[string]string{name: elsewhere}, fmt.Sprintf(directives, elsewhere)}}
	}
	const url, request = "http://auth.default.svc/", "auth_request /check;"
	combinations := []option{{}}
	for _, options := range [][]option{
		list("denylist-source-range", "deny %s;"),
		list("allowlist-source-range", "allow %s; deny all;"),
		{{}, {map[string]string{"auth-url": url}, request},
			{map[string]string{"auth-url": url, "auth-signin": "/login"}, request + "error_page 401 = @signin;"}},
		{{}, {map[string]string{"auth-type": "basic", "auth-secret": "users"}, basic}},
		{{}, {map[string]string{"satisfy": "any"}, "satisfy any;"}},
	} {
		var next []option
		for _, c := range combinations {
			for _, o := range options {
				both := option{map[string]string{}, c.directives + o.directives}
				maps.Copy(both.annotations, c.annotations)
				maps.Copy(both.annotations, o.annotations)
				next = append(next, both)
			}
		}
		combinations = next
	}
	w, hosts := start(t, nil), map[string]string{}
	w.edit(func(e *model.Editor) { e.SetService(newService("auth", server)) })
	for n, c := range combinations {
		host, policy := fmt.Sprint("h", n), annotated(t, c.annotations)
		if policy.Access != nil && policy.Access.Basic != nil {
			policy.Access.Basic.Passwords = passwords
		}
		w.change(w.serve(host, app), func(i *model.Ingress) { *i.EditPolicy() = policy })
		hosts[host] = fmt.Sprintf(`location = /check { internal; proxy_pass http://%s; }
			location @signin { return 302 /login; } location / { %s proxy_pass http://%s; }`, server, c.directives, app)
	}
	original := nginx(t, hosts)
	for n, c := range combinations {
		logins, verdicts := []string{""}, []string{"200"}
		if c.annotations["auth-type"] != "" {
			logins = append(logins, "ada:secret", "ada:wrong")
		}
		if c.annotations["auth-url"] != "" {
			verdicts = append(verdicts, "401", "403", "502")
		}
		for _, credentials := range logins {
			for _, verdict := range verdicts {
				host, headers := fmt.Sprint("h", n), login(credentials)+"X-Verdict: "+verdict+"\r\n"
				got, _ := answerOf(t, w.plain, host, "/", headers)
				if want, _ := answerOf(t, original, host, "/", headers); got != want {
					t.Errorf("%q, login %q, auth-url says %s: %s, nginx %s", c.annotations, credentials, verdict, got, want)
				}
			}
		}
	}
}

// TestASnippetPassesThePasswordOn: applications that have the same users rely on it.
func TestASnippetPassesThePasswordOn(t *testing.T) {
	const snippet = "proxy_set_header Authorization $http_authorization;"
	app := backend(t, func(w http.ResponseWriter, r *http.Request) {
		_, password, _ := r.BasicAuth()
		io.WriteString(w, password)
	})
	passwords, basic := withPasswords(t, "ada:{PLAIN}secret\n")
	policy := annotated(t, map[string]string{
		"auth-type": "basic", "auth-secret": "users", "configuration-snippet": snippet,
	})
	policy.Access.Basic.Passwords = passwords
	w := start(t, nil)
	w.change(w.serve("x", app), func(i *model.Ingress) { *i.EditPolicy() = policy })
	original := nginx(t, map[string]string{"x": "location / {" + basic + snippet + "proxy_pass http://" + app + ";}"})
	for name, addr := range map[string]string{"minato": w.plain, "nginx": original} {
		if _, got := answerOf(t, addr, "x", "/", login("ada:secret")); got != "secret" {
			t.Errorf("behind %s, the backend gets the password %q", name, got)
		}
	}
}
