package source_test

import (
	"fmt"
	"strings"
	"testing"

	"minato/internal/model"
)

func TestTheKeysThatLimitAnnotationsCount(t *testing.T) {
	const allow, auth = "allow-snippet-annotations", "http://sso.auth.svc/check"
	skips := keys{nginx + "auth-url": auth, nginx + "auth-snippet": "if ($http_x_internal) { return 200; }"}
	passes := keys{nginx + "server-snippet": "location /in/ { proxy_pass http://secret.other.svc/; }"}
	for _, c := range []struct {
		adoption
		closed, reported bool
	}{
		{adoption{annotations: skips}, false, false},
		{adoption{annotations: skips, data: keys{allow: "true"}}, false, false},
		{adoption{annotations: skips, data: keys{}}, true, true},
		{adoption{annotations: skips, defaults: allow + "=false"}, true, true},
		{adoption{annotations: passes, data: keys{allow: "true"}}, false, false},
		{adoption{annotations: passes, data: keys{allow: "false"}}, true, true},
		{adoption{annotations: keys{nginx + "configuration-snippet": "satisfy any;"}, data: keys{}}, true, true},
		{adoption{annotations: keys{nginx + "configuration-snippet": "add_header A b;"}, data: keys{}}, false, true},
		{adoption{annotations: keys{nginx + "auth-url": auth}, data: keys{"annotation-value-word-blocklist": "lua,sso"}},
			true, false},
		{adoption{annotations: keys{nginx + "auth-url": auth}, data: keys{"annotation-value-word-blocklist": "lua,"}},
			false, false},
	} {
		i := c.build(t).Current().Ingress(site)
		closed := i.Protection.Wanted() || len(i.Server.Snippet.ClosedParts()) > 0
		if closed != c.closed || len(i.Warnings) > 0 != c.reported {
			t.Errorf("%+v: closed: %t, warnings: %q", c, closed, i.Warnings)
		}
	}
}

func TestAnErrorPageWithAQueryNeedsTheFlagThatIngressNginxNeeds(t *testing.T) {
	const page = "https://help.test/watch?v=abc"
	a := adoption{annotations: keys{nginx + "auth-tls-secret": site.Namespace + "/ca", nginx + "auth-tls-error-page": page}}
	refused := func(i *model.Ingress) bool { return strings.Contains(fmt.Sprint(i.Protection), "auth-tls-error-page") }
	if !refused(a.build(t).Current().Ingress(site)) {
		t.Error("the value is accepted without the flag")
	}
	a.flags = "--enable-annotation-validation=false"
	if i := a.build(t).Current().Ingress(site); refused(i) || i.Policy.TLS.Clients.ErrorPage != page {
		t.Errorf("with the flag: %v, %+v", i.Protection, i.Policy.TLS.Clients)
	}
}
