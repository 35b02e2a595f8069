//go:build linux

package nginxoracle

import (
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route"
)

// installation is a case: the same settings for minato and for nginx, and requests to both.
type installation struct {
	// annotations, without their prefix, are those of the Ingress default/app, which sends app.test/ to the Service web.
	// That Ingress is left out if annotations is nil and manifests has an Ingress.
	annotations map[string]string
	tls         bool              // that Ingress has a certificate, so both sides redirect to HTTPS
	manifests   string            // further objects, as YAML
	services    []string          // further Services, as NAME or NAMESPACE/NAME; those of Ingresses exist anyway
	keys        map[string]string // of the controller's ConfigMap
	flags       []string          // of the controller
	policy      model.IngressPolicy
	settings    route.Settings
	ownPods     bool // minato serves no other class, as in the pods that the chart makes for one

	nginx      directives
	backendTLS *tls.Config // nil: backends have a certificate of testCA for backend.test, and ask for that of the client

	requests []request
	decoders map[string]func(io.Reader) io.Reader // by Content-Encoding; gzip is known
	differs  differences                          // in at least one of the requests
}

// differences has reasons by the names of fields of an outcome. A name may be a pattern for path.Match.
type differences map[string]string

// outcome is everything that is compared, by fields such as "status", "header Vary", "body", "error", "web request",
// "web header Host", "web body" and "web tls". The second request to the Service web has "web#2 request".
type outcome map[string]string

func (o outcome) String() string {
	var text strings.Builder
	for _, field := range slices.Sorted(maps.Keys(o)) {
		fmt.Fprintf(&text, "  %s: %.200q\n", field, o[field])
	}
	return text.String()
}

// compare runs a case beside the other cases.
func compare(t *testing.T, c installation) {
	t.Helper()
	t.Parallel()
	for _, problem := range c.run(t) {
		t.Error(problem)
	}
}

// run returns the differences that are not declared, and the declared ones that are gone.
func (c installation) run(t *testing.T) (problems []string) {
	t.Helper()
	if len(c.requests) == 0 {
		t.Fatal("the case has no requests")
	}
	objects := c.cluster(t)
	nginx, minato := startNginx(t, c, objects), startMinato(t, c, objects)
	seenInCase := map[string]bool{}
	for n, r := range c.requests {
		title, seen := fmt.Sprintf("request %d (%s)", n+1, r), map[string]bool{}
		want, got := nginx.send(t, r), minato.send(t, r)
		ownPage := removeSignatures(want, got)
		for _, field := range slices.Sorted(maps.Keys(r.expect)) {
			if want[field] != r.expect[field] {
				problems = append(problems, fmt.Sprintf("%s: %s: nginx has %q, but the case expects %q", title, field,
					want[field], r.expect[field]))
			}
		}
		if want["error"] != "" && r.expect["error"] == "" {
			problems = append(problems, fmt.Sprintf("%s: nginx gives %s", title, want["error"]))
		}
		both := maps.Clone(want)
		maps.Copy(both, got)
		for _, field := range slices.Sorted(maps.Keys(both)) {
			if a, b := want.show(field), got.show(field); want[field] != got[field] || a != b {
				if !r.differs.allow(field, seen) && !c.differs.allow(field, seenInCase) &&
					!(ownPage && field == "header X-Content-Type-Options" && want[field] == "") {
					problems = append(problems, fmt.Sprintf("%s: %s: nginx has %s, minato has %s", title, field, a, b))
				}
			}
		}
		problems = append(problems, r.differs.gone(title, seen)...)
		if *show {
			t.Logf("%s\nnginx:\n%sminato:\n%s", title, want, got)
		}
	}
	return append(problems, c.differs.gone("the case", seenInCase)...)
}

// removeSignatures removes the differences that all cases have. It reports whether nginx has sent a page of its own,
// in place of which minato has a plain text that browsers must not take for anything else.
func removeSignatures(nginx, minato outcome) (ownPage bool) {
	if ownPage = strings.Contains(nginx["body"], "<center>nginx</center>"); ownPage {
		for _, field := range []string{"body", "header Content-Length", "header Content-Type"} {
			delete(nginx, field)
			delete(minato, field)
		}
	}
	maps.DeleteFunc(minato, func(field, value string) bool {
		return field == "header Server" && value == "minato" && nginx[field] == "" || // ingress-nginx hides its name
			strings.HasSuffix(field, " header X-Minato-Passes") // by which minato finds loops
	})
	return ownPage
}

func (o outcome) show(field string) string {
	if value, has := o[field]; has {
		return fmt.Sprintf("%.200q", value)
	}
	return "none"
}

// allow reports whether a field may differ, and records the patterns that say so.
func (d differences) allow(field string, seen map[string]bool) (allowed bool) {
	for pattern, reason := range d {
		if matches, _ := path.Match(pattern, field); matches && reason != "" {
			seen[pattern], allowed = true, true
		}
	}
	return allowed
}

func (d differences) gone(title string, seen map[string]bool) (problems []string) {
	for _, pattern := range slices.Sorted(maps.Keys(d)) {
		if !seen[pattern] {
			problems = append(problems, fmt.Sprintf("%s: the declared difference in %s is gone", title, pattern))
		}
	}
	return problems
}

func TestTheOracleFindsDifferences(t *testing.T) {
	t.Parallel()
	got := installation{
		nginx: directives{location: `more_set_headers "X-Out: 1"; proxy_set_header X-In 2;
			if ($arg_deny) { return 403 "no"; }`},
		requests: []request{
			{url: "http://app.test/"},
			{url: "http://app.test/", expect: outcome{"status": "201"},
				differs: differences{"* X-*": "only nginx is told to add them", "body": "declared, but both are equal"}},
			{url: "http://app.test/?deny=1", differs: differences{"header *": "nginx answers", "web *": "nginx answers"}},
		},
	}.run(t)
	want := []string{
		`request 1 (GET http://app.test/): header X-Out: nginx has "1", minato has none`,
		`request 1 (GET http://app.test/): web header X-In: nginx has "2", minato has none`,
		`request 2 (GET http://app.test/): status: nginx has "200", but the case expects "201"`,
		`request 2 (GET http://app.test/): the declared difference in body is gone`,
		`request 3 (GET http://app.test/?deny=1): body: nginx has "no", minato has "web"`,
		`request 3 (GET http://app.test/?deny=1): status: nginx has "403", minato has "200"`,
	}
	if !slices.Equal(got, want) {
		t.Errorf("got:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func TestPlainRequests(t *testing.T) {
	compare(t, installation{requests: []request{
		{url: "http://app.test/a%20b?c=d", from: "198.51.100.9",
			expect: outcome{"web request": "GET /a%20b?c=d HTTP/1.1", "web header X-Real-Ip": "198.51.100.9"}},
		{url: "http://app.test/", method: "POST", body: "text", header: []string{"X-Own: 1", "X-Request-ID: mine"},
			answers: answers{"web": {status: 201, header: []string{"Set-Cookie: a=1", "Set-Cookie: b=2"}, body: "made"}},
			expect:  outcome{"status": "201", "web body": "text"}},
	}})
}

func TestHTTPS(t *testing.T) {
	compare(t, installation{tls: true, requests: []request{
		{url: "http://app.test/page", expect: outcome{"status": "308"}},
		{url: "https://app.test/page", expect: outcome{"web header X-Forwarded-Proto": "https"}},
		{url: "https://app.test/page", http2: true, expect: outcome{"status": "200"}},
	}})
}
