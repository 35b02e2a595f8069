//go:build linux

package nginx

import (
	"cmp"
	"crypto/sha256"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"minato/internal/route/table"
)

// A file in testdata has what the original did in the cases of one test:
//
//	== CASE, inputs SUM
//	GET http://app.test/ => web     the Service got it with the usual headers, and its response came back
//	  header Location: "/new"       but for these fields; none: the field was absent
//	GET http://app.test/ => 403     the original answered with a page of its own
//
// ", after sso" says that this Service was asked with the usual headers of auth-url.

var record = flag.Bool("record", false, "with -original: write what it does into testdata")

// observed returns what the original does with the requests. It asks a running one if that fits the case.
func (c installation) observed(t *testing.T, objects cluster) []outcome {
	test, name, _ := strings.Cut(t.Name(), "/")
	file, title := "testdata/"+strings.TrimPrefix(test, "Test")+".txt", cmp.Or(name, "all")+", inputs "
	text, _ := os.ReadFile(file) // a new test has none
	cases, head := strings.Split("\n"+string(text), "\n== ")[1:], title+c.sum(objects)+"\n"
	if !c.fitsOriginal() {
		at := slices.IndexFunc(cases, func(text string) bool { return strings.HasPrefix(text, head) })
		if at < 0 {
			t.Fatalf("%s lacks this case, or its inputs have changed; see docs/design/tests.md to record it", file)
		}
		return c.decode(t, strings.TrimPrefix(cases[at], head))
	}
	encoded := c.encode(c.askOriginal(t, objects))
	if *record {
		cases = append(slices.DeleteFunc(cases, func(text string) bool { return strings.HasPrefix(text, title) }),
			head+encoded)
		slices.Sort(cases)
		check(t, os.WriteFile(file, []byte("== "+strings.Join(cases, "\n== ")), 0o644))
	}
	return c.decode(t, encoded)
}

// sum changes with the settings, the rules and the requests of a case.
func (c installation) sum(objects cluster) string {
	h := sha256.New()
	fmt.Fprint(h, c.keys, c.flags, c.sameAge)
	for _, o := range objects.objects {
		if o.GetKind() == "Ingress" || o.GetKind() == "ConfigMap" {
			fmt.Fprint(h, o.GetName(), o.GetAnnotations(), o.Object["spec"], o.Object["data"])
		}
	}
	for _, r := range c.requests {
		fmt.Fprint(h, r, r.header, r.body, r.chunked, r.http2, r.raw, r.from, r.proxyHeader)
	}
	return fmt.Sprintf("%.4x", h.Sum(nil))
}

const ownPage = "(a page of nginx)"

var (
	sessionCookie = regexp.MustCompile(`^([^=]+)=((ID|[\d.]+)\|ID|[0-9a-f]{16});`)
	dates         = regexp.MustCompile(`\w{3}, \d\d[- ]\w{3}[- ](20)?[2-9]\d \d\d:\d\d:\d\d GMT`)
)

// abridged replaces long bodies, and the values of a moment.
func abridged(field, value string) string {
	switch {
	case field == "header Set-Cookie":
		return dates.ReplaceAllString(sessionCookie.ReplaceAllString(value, "$1=SESSION;"), "DATE")
	case field == "body" && strings.Contains(value, "<center>nginx"):
		return ownPage
	case strings.HasSuffix(field, "body") && len(value) > 200:
		return fmt.Sprintf("(%d bytes, SHA-256 %.8x)", len(value), sha256.Sum256([]byte(value)))
	}
	return value
}

// usualOutcome is what a recording leaves out. by is a Service, or the status of a page of nginx.
func usualOutcome(r request, by string) outcome {
	scheme, host, target := r.parts()
	by, asked := strings.CutSuffix(by, ", after sso")
	o, client, method := outcome{"status": by, "body": ownPage}, cmp.Or(r.from, clientAddr), cmp.Or(r.method, "GET")
	receives := func(service, request string, header ...string) {
		o[service+" request"] = request + " HTTP/1.1"
		o.addHeader(service+" header ", parseHeader(r.header))
		o.addHeader(service+" header ",
			parseHeader(append(header, "X-Request-Id:ID", "X-Forwarded-For:"+client, "X-Real-Ip:"+client)))
	}
	if asked {
		receives("sso", "GET /check", "Host:sso.default.svc.cluster.local", "X-Auth-Request-Redirect:"+target,
			"X-Original-Method:"+method, "X-Original-Url:"+r.url, "X-Sent-From:nginx-ingress-controller")
	}
	if scheme == "https" {
		o["header Strict-Transport-Security"] = "max-age=31536000; includeSubDomains"
	}
	if _, err := strconv.Atoi(by); err == nil {
		return o
	} else if by == "nothing" {
		return outcome{}
	}
	o["status"], o["body"] = "200", by
	o["header Content-Type"], o["header Content-Length"] = "text/plain", fmt.Sprint(len(by))
	receives(by, method+" "+target, "Host:"+host, "X-Forwarded-Host:"+host, "X-Forwarded-Port:"+table.DefaultPort(scheme),
		"X-Forwarded-Proto:"+scheme, "X-Forwarded-Scheme:"+scheme, "X-Scheme:"+scheme)
	return o
}

func (c installation) encode(all []outcome) string {
	var text strings.Builder
	for n, o := range all {
		r, candidates := c.requests[n], []string{cmp.Or(o["status"], "nothing")}
		if o["body"] == ownPage {
			delete(o, "header Content-Length")
			delete(o, "header Content-Type")
		}
		for _, field := range o.unlike(nil) {
			if service, is := strings.CutSuffix(field, " request"); is {
				candidates = append(candidates, service)
			}
		}
		for _, by := range candidates {
			candidates = append(candidates, by+", after sso")
		}
		rest := func(by string) []string { return o.unlike(usualOutcome(r, by)) }
		by := slices.MinFunc(candidates, func(a, b string) int { return len(rest(a)) - len(rest(b)) })
		fmt.Fprintf(&text, "%s => %s\n", r, by)
		for _, field := range rest(by) {
			fmt.Fprintf(&text, "  %s: %s\n", field, o.show(field))
		}
	}
	return text.String()
}

func (c installation) decode(t *testing.T, text string) (all []outcome) {
	for line := range strings.SplitSeq(strings.TrimSpace(text), "\n") {
		field, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		switch _, by, _ := strings.Cut(line, " => "); {
		case line[0] != ' ':
			all = append(all, usualOutcome(c.requests[len(all)], by))
		case value == "none":
			delete(all[len(all)-1], field)
		default:
			all[len(all)-1][field] = must(strconv.Unquote(value))
		}
	}
	if len(all) != len(c.requests) {
		t.Fatalf("%d outcomes are recorded for %d requests", len(all), len(c.requests))
	}
	return all
}
