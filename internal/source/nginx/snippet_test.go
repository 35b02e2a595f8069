package nginx

import (
	"fmt"
	"testing"

	"minato/internal/model"
)

func TestDirectivesWithAFieldInThePolicy(t *testing.T) {
	attributes := func(p model.RoutePolicy) string { return fmt.Sprint(p.Attributes(), p.Upstream) }
	seconds := func(p model.RoutePolicy) string { return fmt.Sprint(p.Snippet.Expires.Seconds) }
	const cookie = `auth_request_set $part $upstream_cookie_name_1;
		access_by_lua_block {
		  if ngx.var.part ~= "" then
		    ngx.header["Set-Cookie"] = "name_1=" .. ngx.var.part .. ngx.var.auth_cookie:match("(; .*)")
		  end
		}`
	for _, c := range []struct {
		snippet, annotation, value string
		get                        func(model.RoutePolicy) string
		want                       string
	}{
		{"proxy_read_timeout '1h 30m'; client_max_body_size 1k;", "proxy-read-timeout", "5", attributes,
			"[maxBody=1024] readTimeout=1h30m0s"},
		{"client_max_body_size 0; access_log off;", "proxy-body-size", "1m", attributes, "[unlogged] "},
		{"satisfy any; allow 192.0.2.1; deny all;", "auth-url", "http://a/", attributes,
			"[allow=192.0.2.1/32 auth=external satisfy=any] "},
		{"allow 192.0.2.1; deny all;", "allowlist-source-range", "192.0.2.0/31", attributes,
			"[allow=192.0.2.0/31 deny=192.0.2.0/32] "},
		{"grpc_set_header A b;", "backend-protocol", "GRPC", attributes, "[headers=A] protocol=GRPC"},
		{"grpc_set_header A b;", "backend-protocol", "HTTP", attributes, "[] "},
		{cookie, "auth-url", "http://a/", attributes, "[auth=external] "},
		{"expires 1M;", "ssl-redirect", "true", seconds, "2592000"},
		{"expires -1;", "ssl-redirect", "true", seconds, "-1"},
	} {
		s := ParseAnnotations(nil, "default",
			map[string]string{AnnotationPrefix + "configuration-snippet": c.snippet, AnnotationPrefix + c.annotation: c.value})
		if got := c.get(s.Policy); got != c.want || len(s.FailClosedReasons)+len(s.Findings) > 0 {
			t.Errorf("%s: %q, want %q; closed %q, problems %q", c.snippet, got, c.want, s.FailClosedReasons, s.Findings)
		}
	}
}

func TestOddConditionsCloseTheirSnippet(t *testing.T) {
	for _, condition := range []string{"", "()", "( )", `"(" ")"`, `")"`, "($host =)", "($host < 1)", "(a)", `("")`} {
		s := ParseAnnotations(nil, "default",
			map[string]string{AnnotationPrefix + "configuration-snippet": "if " + condition + " { return 403; }"})
		if len(s.FailClosedReasons) == 0 {
			t.Errorf("%s is accepted", condition)
		}
	}
}
