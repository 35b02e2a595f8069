package nginx

import (
	"cmp"
	"regexp"
	"strings"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// The defaults of ingress-nginx.
const (
	corsMethods = "GET, PUT, POST, DELETE, PATCH, OPTIONS"
	corsHeaders = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range," +
		"Authorization"
	corsMaxAge = 1728000
	burst      = 5
)

var (
	corsOrigin = regexp.MustCompile(`^([a-z]+://(\*\.)?[A-Za-z0-9.-]+(:\d+)?|\*|null)$`)
	// corsHost matches parts that ingress-nginx leaves out. If another part is not an origin, it allows all origins.
	corsHost    = regexp.MustCompile(`^(\*\.)?[A-Za-z0-9.-]*(:\d+)?$`)
	headerNames = regexp.MustCompile(`^[A-Za-z0-9_*, -]*$`)
)

func (r *reader) cors() {
	names := func(name, otherwise string) string {
		s := r.text(name)
		if !headerNames.MatchString(s) {
			r.problem(name, "write names and commas")
			s = ""
		}
		return cmp.Or(s, otherwise)
	}

	c := &model.CORS{
		Methods:       names("cors-allow-methods", corsMethods),
		Headers:       names("cors-allow-headers", corsHeaders),
		ExposeHeaders: names("cors-expose-headers", ""),
		MaxAge:        r.number("cors-max-age", maxSeconds, corsMaxAge),
		Credentials:   r.flagOr("cors-allow-credentials", true),
	}

	all := r.text("cors-allow-origin") == ""
	for _, o := range r.list("cors-allow-origin") {
		if corsOrigin.MatchString(o) {
			c.Origins = append(c.Origins, strings.ToLower(o))
		} else if corsHost.MatchString(o) {
			r.problem("cors-allow-origin", "%s is not an origin; write one like https://example.com", o)
		} else {
			r.hint("cors-allow-origin", "all origins are allowed, because %s is not an origin like https://example.com",
				redact.URL(o))
			all = true
		}
	}

	if all {
		c.Origins = []string{"*"}
	}
	if r.flag("enable-cors") {
		r.Policy.CORS = c
	}
}

func (r *reader) limits() {
	const most, kilobyte = 1_000_000, 1 << 10
	r.Policy.ResponseRate = r.number("limit-rate", most, 0) * kilobyte
	r.Policy.ResponseRateAfter = r.number("limit-rate-after", most, 0) * kilobyte
	l := &model.RateLimits{Burst: r.number("limit-burst-multiplier", most, burst)}
	l.PerSecond, l.PerMinute = r.number("limit-rps", most, 0), r.number("limit-rpm", most, 0)
	l.Connections = r.number("limit-connections", most, 0)
	if name := r.renamed("limit-allowlist", "limit-whitelist"); r.written(name) != "" {
		var err error
		if l.Except, err = ParseRanges(r.written(name)); err != nil {
			r.problem(name, "%v", err)
		}
	}

	if l.PerSecond+l.PerMinute+l.Connections > 0 {
		r.Policy.Limits = l
	}
}

// access reads who may send requests. What it cannot read closes the Ingress.
func (r *reader) access() {
	var a model.AccessControl
	a.Allow = r.ranges(r.renamed("allowlist-source-range", "whitelist-source-range"))
	a.Deny = r.ranges("denylist-source-range")
	a.Basic = r.basic()
	a.External = r.external()

	// For ingress-nginx, a line break is a part of the value, and every value but "any" means "all".
	switch strings.Trim(r.written("satisfy"), " \t\r") {
	case "", "all":
	case "any":
		a.SatisfyAny = true
	default:
		r.hint("satisfy", `all checks must pass; write "any" or "all"`)
	}

	if len(a.Allow)+len(a.Deny) > 0 || a.Basic != nil || a.External != nil {
		r.Policy.Access = &a
	}
}

func (r *reader) basic() *model.BasicAuth {
	kind := r.text("auth-type")
	secret := strings.TrimPrefix(r.text("auth-secret"), r.namespace+"/")
	b := &model.BasicAuth{Realm: strings.Map(printable, r.text("auth-realm")), Secret: secret}
	secretType := r.text("auth-secret-type")
	if r.written("auth-type") == "" && secret == "" {
		return nil
	}

	switch secretType {
	case "", "auth-file":
	case "auth-map":
		b.KeyPerUser = true
	default:
		r.close("auth-secret-type", `write "auth-file" or "auth-map"`)
	}

	if b.Realm == "off" {
		r.problem("auth-realm", "minato asks for a password, although nginx does not with this realm; remove auth-type "+
			"and auth-secret if everybody may have access")
	}

	switch {
	case kind != "basic":
		r.close("auth-type", `minato supports only "basic"`)
	case secret == "":
		r.close("auth-secret", "it names no Secret")
	case strings.Contains(secret, "/"):
		r.close("auth-secret", "it names a Secret of another namespace")
	}
	return b
}

// printable leaves out what would end a quoted string.
func printable(c rune) rune {
	if c < ' ' || c > '~' || c == '"' || c == '\\' {
		return -1
	}
	return c
}
