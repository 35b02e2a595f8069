package record

import (
	"encoding/base64"
	"strings"
	"testing"

	"minato/internal/proxy/message"
	"minato/internal/route"
)

func TestTheAccessLogHidesCredentials(t *testing.T) {
	const token = "ghp_4f9Xk2LmQ8vR7tYw1ZbN5cHs"
	padding := strings.Repeat("a=b&", 250)
	for _, c := range []struct{ target, referer, user, want string }{
		{target: "/search?q=shoes&page=2", want: "/search?q=shoes&page=2"},
		{target: "/@ada/posts", user: "ada@example.com", want: "/@ada/posts"},
		{target: "/", user: "ada@example.com", want: "ada@example.com"},
		{target: "/ws?room=1&access_token=" + token, want: "/ws?room=1&access_token=***"},
		{target: "/a?" + token, want: "/a?***"},
		{target: "/a?" + padding + "long=" + token, want: "/a?" + padding + "***"},
		{target: "/", referer: "https://app.test/callback?code=" + token, want: "https://app.test/callback?code=***"},
		{target: "/", user: token, want: "***"},
	} {
		in := &message.Request{Target: c.target}
		in.Header.Add("Referer", c.referer)
		in.Header.Add("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(c.user+":")))

		for _, format := range []route.LogFormat{route.LogJSON, route.LogCombined} {
			var line strings.Builder
			AccessLogger{Format: format, Writer: &line}.Write(in, "192.0.2.1", "id", new(Request))
			if got := line.String(); !strings.Contains(got, c.want) || strings.Contains(got, token[:8]) {
				t.Errorf("want %q and no token in %s", c.want, got)
			}
		}
	}
}
