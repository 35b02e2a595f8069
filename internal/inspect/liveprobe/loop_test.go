package liveprobe

import (
	"net/url"
	"strings"
	"testing"

	"minato/internal/inspect/explain"
)

func TestOnlyALocationWithHTTPSBlamesTheEndOfTLS(t *testing.T) {
	page := &url.URL{Scheme: "https", Host: "shop.test", Path: "/auth/"}
	r := explain.Result{HTTP: &explain.Request{RewrittenPath: "/"}, Target: explain.ClientTarget{URL: page}}
	for location, want := range map[string]string{page.String(): "terminates TLS", "/auth/": "rewrites the path to /"} {
		d := diagnoseRedirectLoop(r, Observations{HTTPResponse: HTTPResponse{Location: location}}, page,
			[]string{page.String(), page.String()})
		if !strings.Contains(d.Text, want) {
			t.Errorf("Location: %s gives %q, want %q", location, d.Text, want)
		}
	}
}
