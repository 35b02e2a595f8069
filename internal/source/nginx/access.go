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
	defaultCORSMethods = "GET, PUT, POST, DELETE, PATCH, OPTIONS"
	defaultCORSHeaders = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range," +
		"Authorization"
	defaultCORSMaxAge      = 1728000
	defaultBurstMultiplier = 5
)

var (
	corsOriginPattern = regexp.MustCompile(`^([a-z]+://(\*\.)?[A-Za-z0-9.-]+(:\d+)?|\*|null)$`)
	// corsHostPattern matches parts that ingress-nginx leaves out. If another part is not an origin, it allows all origins.
	corsHostPattern   = regexp.MustCompile(`^(\*\.)?[A-Za-z0-9.-]*(:\d+)?$`)
	headerListPattern = regexp.MustCompile(`^[A-Za-z0-9_*, -]*$`)
)

func (r *reader) readCORS() {
	names := func(name, otherwise string) string {
		s := r.getString(name)
		if !headerListPattern.MatchString(s) {
			r.reportProblem(name, "write names and commas")
			s = ""
		}
		return cmp.Or(s, otherwise)
	}

	c := &model.CORS{
		Methods:       names("cors-allow-methods", defaultCORSMethods),
		Headers:       names("cors-allow-headers", defaultCORSHeaders),
		ExposeHeaders: names("cors-expose-headers", ""),
		MaxAge:        r.getInt("cors-max-age", maxSeconds, defaultCORSMaxAge),
		Credentials:   r.getBoolOr("cors-allow-credentials", true),
	}

	all := r.getString("cors-allow-origin") == ""
	for _, o := range r.getList("cors-allow-origin") {
		if corsOriginPattern.MatchString(o) {
			c.Origins = append(c.Origins, strings.ToLower(o))
		} else if corsHostPattern.MatchString(o) {
			r.reportProblem("cors-allow-origin", "%s is not an origin; write one like https://example.com", o)
		} else {
			r.reportHint("cors-allow-origin", "all origins are allowed, because %s is not an origin like https://example.com",
				redact.URL(o))
			all = true
		}
	}

	if all {
		c.Origins = []string{"*"}
	}
	if r.getBool("enable-cors") {
		r.Policy.CORS = c
	}
}

func (r *reader) readRateLimits() {
	const most, kilobyte = 1_000_000, 1 << 10
	r.Policy.ResponseRate = r.getInt("limit-rate", most, 0) * kilobyte
	r.Policy.ResponseRateAfter = r.getInt("limit-rate-after", most, 0) * kilobyte
	l := &model.RateLimits{Burst: r.getInt("limit-burst-multiplier", most, defaultBurstMultiplier)}
	l.PerSecond, l.PerMinute = r.getInt("limit-rps", most, 0), r.getInt("limit-rpm", most, 0)
	l.Connections = r.getInt("limit-connections", most, 0)
	if name := r.chooseName("limit-allowlist", "limit-whitelist"); r.getRaw(name) != "" {
		var err error
		if l.Except, err = ParseRanges(r.getRaw(name)); err != nil {
			r.reportProblem(name, "%v", err)
		}
	}

	if l.PerSecond+l.PerMinute+l.Connections > 0 {
		r.Policy.Limits = l
	}
}

// readAccessControl reads who may send requests. What it cannot read closes the Ingress.
func (r *reader) readAccessControl() {
	var a model.AccessControl
	a.Allow = r.readSourceRanges(r.chooseName("allowlist-source-range", "whitelist-source-range"))
	a.Deny = r.readSourceRanges("denylist-source-range")
	a.Basic = r.readBasicAuth()
	a.External = r.readExternalAuth()

	// For ingress-nginx, a line break is a part of the value, and every value but "any" means "all".
	switch strings.Trim(r.getRaw("satisfy"), " \t\r") {
	case "", "all":
	case "any":
		a.SatisfyAny = true
	default:
		r.reportHint("satisfy", `all checks must pass; write "any" or "all"`)
	}

	if len(a.Allow)+len(a.Deny) > 0 || a.Basic != nil || a.External != nil {
		r.Policy.Access = &a
	}
}

func (r *reader) readBasicAuth() *model.BasicAuth {
	kind := r.getString("auth-type")
	secret := strings.TrimPrefix(r.getString("auth-secret"), r.namespace+"/")
	b := &model.BasicAuth{Realm: strings.Map(dropUnquotable, r.getString("auth-realm")), Secret: secret}
	secretType := r.getString("auth-secret-type")
	if r.getRaw("auth-type") == "" && secret == "" {
		return nil
	}

	switch secretType {
	case "", "auth-file":
	case "auth-map":
		b.KeyPerUser = true
	default:
		r.failClosed("auth-secret-type", `write "auth-file" or "auth-map"`)
	}

	if b.Realm == "off" {
		r.reportProblem("auth-realm", "minato asks for a password, although nginx does not with this realm; remove auth-type "+
			"and auth-secret if everybody may have access")
	}

	switch {
	case kind != "basic":
		r.failClosed("auth-type", `minato supports only "basic"`)
	case secret == "":
		r.failClosed("auth-secret", "it names no Secret")
	case strings.Contains(secret, "/"):
		r.failClosed("auth-secret", "it names a Secret of another namespace")
	}
	return b
}

// dropUnquotable leaves out what would end a quoted string.
func dropUnquotable(c rune) rune {
	if c < ' ' || c > '~' || c == '"' || c == '\\' {
		return -1
	}
	return c
}
