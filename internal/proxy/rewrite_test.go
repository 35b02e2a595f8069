package proxy

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"minato/internal/model"
)

// TestGroupsInAQueryAsInNginx compares the addresses that backends get, and those of redirects.
func TestGroupsInAQueryAsInNginx(t *testing.T) {
	paths := []comparison{
		{sent: "/"}, {sent: "/?x=1"}, {sent: "/a=1&b=2"}, {sent: "/a=1&b=2?c=%26+d"}, {sent: "/a=1%26b=2"},
		{sent: "/a+b&c"}, {sent: "/%41&b"}, {sent: "/%41/../a&b"}, {sent: "/a/../b&c"}, {sent: "/a%2Fb"},
		{sent: "/a%2526b"}, {sent: "/%C3%A9"}, {sent: `/a;b,c=d:e@f!g$h'i(j)k*l[m]"<>^{|}~`},
		// nginx overlooks an escape after "//" or "/.", so that a client can add arguments.
		{"//a%26b", "a%26b", "a&b"}, {"/.a%26b", ".a%26b", ".a&b"},
	}
	for c := ' '; c <= '~'; c++ {
		if c != '\\' { // the proxy refuses it
			paths = append(paths, comparison{sent: fmt.Sprintf("/a%%%02Xb", c)})
		}
	}
	targets := []string{"/i.php?$1", "/i.php?p=$1&q=1", "/i.php?p=$1?", "https://new.example/i.php?p=$1"}
	app, w, hosts := sayingPath(t, ""), start(t, nil), map[string]string{}
	for n, target := range targets {
		host := fmt.Sprint("h", n)
		w.change(w.serve(host, app), func(i *model.Ingress) {
			i.Rules = []model.IngressRule{{Host: host,
				Paths: []model.IngressPath{{Path: "/(.*)", Backend: model.IngressBackend{Service: host, Port: 80}}}}}
			i.SetPolicy(annotated(t, map[string]string{"rewrite-target": target}))
			i.UseRegex = true
		})
		hosts[host] = fmt.Sprintf(`location ~* "^/(.*)" { rewrite "(?i)/(.*)" %s break; proxy_pass http://%s; }`, target, app)
	}
	original, location := nginx(t, hosts), regexp.MustCompile(`\r\nLocation: (.*)\r\n`)
	ask := func(addr string, n int, path string) string {
		answer := answersTo(t, addr, fmt.Sprintf("GET %s HTTP/1.1\r\nHost: h%d\r\nConnection: close\r\n\r\n", path, n))
		if m := location.FindStringSubmatch(answer); m != nil {
			return m[1]
		}
		_, body, _ := strings.Cut(answer, "\r\n\r\n")
		return strings.TrimSuffix(body, "?") // an empty query is the same as none
	}
	for n, target := range targets {
		for _, c := range paths {
			got, theirs := ask(w.plain, n, c.sent), ask(original, n, c.sent)
			if !strings.Contains(got, c.want) || got != strings.Replace(theirs, c.nginx, c.want, 1) {
				t.Errorf("%s for %s: %s, nginx %s", target, c.sent, got, theirs)
			}
		}
	}
}
