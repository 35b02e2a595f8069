//go:build linux

package nginx

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/route"
)

// installation is a case: the same settings for minato and for ingress-nginx, and requests to both.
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

	sameAge    bool        // of all Ingresses; otherwise the first one of a host is its oldest
	logs       bool        // the access log is compared too, as the field "log"
	masks      []string    // pairs of a text that differs from run to run, and its name
	backendTLS *tls.Config // nil: backends have a certificate of testCA for backend.test, and ask for that of the client

	requests   []request
	decoders   map[string]func(io.Reader) io.Reader // by Content-Encoding; gzip is known
	differs    differences                          // in at least one of the requests
	mayProtect bool                                 // requests may differ by protectsMore, because they are random
	differsAt  differences                          // the same by the host, in any field
}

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

// compare runs a case. The original serves only one at a time.
func compare(t *testing.T, c installation) {
	t.Helper()
	if *original == "" {
		t.Parallel()
	}
	if len(c.requests) == 0 {
		t.Fatal("the case has no requests")
	}
	objects := c.cluster(t)
	for _, problem := range c.judge(t, objects, c.observed(t, objects)) {
		t.Error(problem)
	}
}

// sendAll returns the outcomes of all requests. accessLog returns all lines so far.
func (c installation) sendAll(t *testing.T, s *side, accessLog func() string) (all []outcome) {
	masks, logged := strings.NewReplacer(append(slices.Clip(c.masks), s.addr+":", podAddr+":")...), ""
	if c.logs {
		logged = accessLog()
	}
	for _, r := range c.requests {
		o := s.send(t, r)
		if before := len(logged); c.logs {
			logged = accessLog()
			o["log"] = strings.Join(logLines(logged[before:]), "\n")
		}
		for field, value := range o {
			o[field] = abridged(field, masks.Replace(value))
		}
		all = append(all, o)
	}
	return all
}

// judge sends the requests to minato. It returns the differences that are not declared, and the declared ones that are
// gone.
func (c installation) judge(t *testing.T, objects cluster, observed []outcome) (problems []string) {
	t.Helper()
	minato, seenInCase, equal := startMinato(t, c, objects), map[string]bool{}, 0
	for n, got := range c.sendAll(t, minato, func() string { minato.awaitIdle(t); return minato.accessLog.String() }) {
		r, want := c.requests[n], observed[n]
		title, seen, causes := fmt.Sprintf("request %d (%s)", n+1, r), map[string]bool{}, map[difference]bool{}
		report := func(text string) { problems = append(problems, title+": "+text) }
		if *show {
			t.Logf("%s\nnginx:\n%sminato:\n%s", title, want, got)
		}
		who, expected := "nginx", want
		if r.differs["*"] != "" { // nothing else would check minato
			who, expected = "minato", got
		}
		for _, field := range slices.Sorted(maps.Keys(r.expect)) {
			if strings.Replace(expected[field], "HTTP/1.0", "HTTP/1.1", 1) != r.expect[field] {
				report(fmt.Sprintf("%s: %s has %q, but the case expects %q", field, who, expected[field], r.expect[field]))
			}
		}
		if expected["error"] != "" && r.expect["error"] == "" {
			report(who + " gives " + expected["error"])
		}
		if want.refuses() && got.forwarded() && !want.forwarded() {
			report("minato lets in a client that nginx refuses")
		}
		removeSignatures(want, got)
		for _, field := range want.unlike(got) {
			cause := cmp.Or(r.differs.allow(field, seen), c.differs.allow(field, seenInCase), everywhere(field, want, got))
			if cause == "" {
				cause = c.differsAt.allow(r.host(), seenInCase)
			}
			if cause == "" && c.mayProtect {
				cause = minato.protectsMore(r, got)
			}
			if causes[cause] = true; cause == "" {
				report(fmt.Sprintf("%s: nginx has %s, minato has %s", field, want.show(field), got.show(field)))
			}
		}
		for cause := range causes {
			if problem := cause.undocumented(minato, r); cause != "" && problem != "" {
				report(problem)
			}
		}
		if problems = append(problems, r.differs.gone(title, seen)...); len(causes) == 0 {
			equal++
		}
	}
	t.Logf("%d of %d requests are equal", equal, len(c.requests))
	return slices.Concat(problems, c.differs.gone("the case", seenInCase), c.differsAt.gone("the case", seenInCase))
}

// unlike returns the fields in which two outcomes differ.
func (o outcome) unlike(other outcome) []string {
	both := maps.Clone(o)
	maps.Copy(both, other)
	return slices.DeleteFunc(slices.Sorted(maps.Keys(both)), func(f string) bool { return o.show(f) == other.show(f) })
}

// refuses reports whether the client lacks access.
func (o outcome) refuses() bool {
	return o["status"] == "401" || o["status"] == "403" || strings.Contains(o["header Location"], "//login.test")
}

// forwarded reports whether a backend has got the request. Its body is its name.
func (o outcome) forwarded() bool { return o[o["body"]+" request"] != "" }

// removeSignatures removes the differences that all cases have. In place of a page of nginx, minato has a plain text
// that browsers must not take for anything else.
func removeSignatures(nginx, minato outcome) {
	if nginx["body"] == ownPage {
		for _, field := range []string{"body", "header Content-Length", "header Content-Type"} {
			delete(nginx, field)
			delete(minato, field)
		}
		if nginx["header X-Content-Type-Options"] == "" {
			delete(minato, "header X-Content-Type-Options")
		}
	}
	maps.DeleteFunc(minato, func(field, value string) bool {
		return field == "header Server" && value == "minato" && nginx[field] == "" || // ingress-nginx hides its name
			strings.HasSuffix(field, " header X-Minato-Passes") // by which minato finds loops
	})
}

func (o outcome) show(field string) string {
	if value, has := o[field]; has {
		return strconv.Quote(value)
	}
	return "none"
}

func TestTheOracleFindsDifferences(t *testing.T) {
	t.Parallel()
	r := get("http://app.test/")
	c := installation{requests: []request{r,
		r.expecting("status", "201").differing(differences{"* X-Out": "not on the page", "body": hopByHop}),
		r.differing(differences{"*": refusedValue})}}
	more := usualOutcome(r, "web")
	more["header X-Out"] = "1"
	got := c.judge(t, c.cluster(t), []outcome{more, more, {"status": "403"}})
	want := []string{
		`request 1 (GET http://app.test/): header X-Out: nginx has "1", minato has none`,
		`request 2 (GET http://app.test/): status: nginx has "200", but the case expects "201"`,
		`request 2 (GET http://app.test/): the page of differences lacks "not on the page"`,
		`request 2 (GET http://app.test/): the declared difference in body is gone`,
		`request 3 (GET http://app.test/): minato lets in a client that nginx refuses`,
		`request 3 (GET http://app.test/): no finding names the difference "values that validation refuses"`,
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
