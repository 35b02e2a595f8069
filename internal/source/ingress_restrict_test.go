package source_test

import (
	"testing"

	annotations "minato/internal/source/nginx"
)

func TestTheKeysThatLimitAnnotationsCount(t *testing.T) {
	const allow, auth = "allow-snippet-annotations", "http://sso.auth.svc.cluster.local/check"
	skips := keys{nginx + "auth-url": auth, nginx + "auth-snippet": "if ($http_x_internal) { return 200; }"}
	passes := keys{nginx + "server-snippet": "location /in/ { proxy_pass http://secret.other.svc/; }"}
	for _, c := range []struct {
		adoption
		closed, reported bool
	}{
		{adoption{annotations: skips}, false, false},
		{adoption{annotations: skips, data: keys{allow: "true"}}, false, false},
		{adoption{annotations: skips, data: keys{}}, true, true},
		{adoption{annotations: skips, defaults: allow + "=false"}, true, false},
		{adoption{annotations: passes, data: keys{allow: "true"}}, false, false},
		{adoption{annotations: passes, data: keys{}}, true, true},
		{adoption{annotations: keys{nginx + "server-snippet": "return 200;"}, data: keys{allow: "false"}}, true, false},
		{adoption{annotations: keys{nginx + "configuration-snippet": "satisfy any;"}, data: keys{}}, true, true},
		{adoption{annotations: keys{nginx + "configuration-snippet": "add_header A b;"}, data: keys{}}, false, true},
		{adoption{annotations: keys{nginx + "auth-url": auth}, data: keys{"annotation-value-word-blocklist": "lua,sso"}},
			true, false},
		{adoption{annotations: keys{nginx + "auth-url": auth}, data: keys{"annotation-value-word-blocklist": "lua,"}},
			false, false},
	} {
		i := c.build(t).Current().Ingress(site)
		closed := i.Protection().IsRequested() || len(i.ServerSettings.Snippet.FailClosedReasons()) > 0
		if closed != c.closed || len(i.Findings) > 0 != c.reported {
			t.Errorf("%+v: closed: %t, warnings: %q", c, closed, i.Findings)
		}
	}
}

func TestAnErrorPageWithAQueryNeedsTheFlagThatIngressNginxNeeds(t *testing.T) {
	const page = "https://help.test/watch?v=abc"
	read := func(flags ...string) annotations.Settings {
		return annotations.ParseAnnotations(annotations.ParseInstallation(annotations.Installation{Flags: flags}), "shop",
			keys{nginx + "auth-tls-secret": "shop/ca", nginx + "auth-tls-error-page": page})
	}
	if s := read(); len(s.FailClosedReasons) != 1 {
		t.Errorf("without the flag, it is closed for %q", s.FailClosedReasons)
	}
	if s := read("--enable-annotation-validation=false"); len(s.FailClosedReasons) > 0 ||
		s.Policy.TLS.ClientAuth.ErrorPage != page {
		t.Errorf("with the flag: %q, %+v", s.FailClosedReasons, s.Policy.TLS.ClientAuth)
	}
}
