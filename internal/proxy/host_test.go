package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"minato/internal/model"
)

// TestHostsAreCheckedAsInNginx has the answers of nginx 1.31. Older versions accept more.
func TestHostsAreCheckedAsInNginx(t *testing.T) {
	w := start(t, nil)
	w.serve("x", saying(t, "x"))
	for want, hosts := range map[string][]string{
		"200": {"x", "X.", "x:", "x:65535", "x:00080"},
		"404": {"a_b", "a%41", "[::1]", "[::1]:80"},
		"400": {".", ".:80", ":80", "a..b", "x:y", "x:+80", "x:65536", "x:80:80", "x:80/a b", "a/b", "a@x", "ä", "a]b",
			"a[b]", "[::1", "[::1]x", "[a%41]"},
	} {
		for _, host := range hosts {
			got := w.raw("GET / HTTP/1.1\r\nHost: " + host + "\r\nConnection: close\r\n\r\n")
			if !strings.HasPrefix(got, "HTTP/1.1 "+want) {
				t.Errorf("%q: %.12q, want %s", host, got, want)
			}
			if strings.Contains(host, "@") { // net/http resets the stream
				continue
			}
			if got := overHTTP2(t, w.plain, http.MethodGet, host, "/"); got != want {
				t.Errorf("%q over HTTP/2: %s, want %s", host, got, want)
			}
		}
	}
}

func TestARedirectKeepsTheBracketsOfAnAddress(t *testing.T) {
	w := start(t, nil)
	w.change(w.serve("x", saying(t, "x")), func(i *model.Ingress) {
		i.Rules = []model.IngressRule{{Paths: i.Rules[0].Paths}}
		i.EditPolicy().HTTPSRedirect = model.RedirectAlways
	})
	want := fmt.Sprintf("\r\nLocation: https://[::1]:%d/a\r\n", w.cfg.Ports.HTTPS)
	for _, host := range []string{"[::1]", "[::1]:80"} {
		got := w.raw("GET /a HTTP/1.1\r\nHost: " + host + "\r\nConnection: close\r\n\r\n")
		if !strings.Contains(got, want) {
			t.Errorf("%s: %q", host, got)
		}
	}
}
