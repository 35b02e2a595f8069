package nginx

import (
	"cmp"
	"regexp"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// Defaults of ingress-nginx.
const (
	defaultCORSMethods = "GET, PUT, POST, DELETE, PATCH, OPTIONS"
	defaultCORSHeaders = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range," +
		"Authorization"
	defaultCORSMaxAge      = 1728000
	defaultBurstMultiplier = 5
)

var (
	corsOriginPattern = regexp.MustCompile(`^([a-z]+://(\*\.)?[A-Za-z0-9.-]+(:\d+)?|\*|null)$`)
	headerListPattern = regexp.MustCompile(`^[A-Za-z0-9_*, -]*$`)
)

// readCORS reads enable-cors and the cors-* annotations. The latter are validated even if CORS is disabled.
func (r *reader) readCORS() {
	getNames := func(name, fallback string) string {
		value := r.getString(name)
		if !headerListPattern.MatchString(value) {
			r.reportProblem(name, "write names and commas")
			return fallback
		}
		return cmp.Or(value, fallback)
	}

	cors := &model.CORS{
		Origins:       r.readCORSOrigins(),
		Methods:       getNames("cors-allow-methods", defaultCORSMethods),
		Headers:       getNames("cors-allow-headers", defaultCORSHeaders),
		ExposeHeaders: getNames("cors-expose-headers", ""),
		MaxAge:        r.getInt("cors-max-age", maxAnnotationSeconds, defaultCORSMaxAge),
		Credentials:   r.getBoolOr("cors-allow-credentials", true),
	}

	if r.getBool("enable-cors") {
		r.Policy.CORS = cors
	}
}

// readCORSOrigins returns the allowed origins, which are all if cors-allow-origin is not set. An invalid entry allows
// no origin, whereas in ingress-nginx it can allow all.
func (r *reader) readCORSOrigins() []string {
	const name = "cors-allow-origin"
	if r.getString(name) == "" {
		return []string{"*"}
	}

	var origins []string
	for _, entry := range r.getList(name) {
		origin := entry
		if strings.Contains(entry, "://") {
			origin = strings.TrimSuffix(entry, "/") // browsers add this slash in the address bar
		}
		if !corsOriginPattern.MatchString(origin) {
			r.reportProblem(name, "%s is not an origin, and allows none; write one like https://example.com", redact.URL(entry))
			continue
		}
		origins = append(origins, strings.ToLower(origin))
	}
	return origins
}

// maxLimit is the largest value of a limit-* annotation.
const maxLimit = 1_000_000

func (r *reader) readResponseRate() {
	const kilobyte = 1 << 10
	r.Policy.ResponseRate = r.getInt("limit-rate", maxLimit, 0) * kilobyte
	r.Policy.ResponseRateAfter = r.getInt("limit-rate-after", maxLimit, 0) * kilobyte
}

func (r *reader) readRateLimits() {
	limits := &model.RateLimits{
		Burst:       r.getInt("limit-burst-multiplier", maxLimit, defaultBurstMultiplier),
		PerSecond:   r.getRateLimit("limit-rps"),
		PerMinute:   r.getRateLimit("limit-rpm"),
		Connections: r.getRateLimit("limit-connections"),
	}

	allowlistName := r.chooseAnnotationName("limit-allowlist", "limit-whitelist")
	if allowlist := r.getRaw(allowlistName); allowlist != "" {
		ranges, err := ParseRanges(allowlist)
		if err != nil {
			r.reportProblem(allowlistName, "%v", err)
		}
		limits.Except = ranges
	}

	if limits.PerSecond+limits.PerMinute+limits.Connections > 0 {
		r.Policy.Limits = limits
	}
}

// getRateLimit returns a limit on requests or connections, or 0 if there is none. In minato's own classes, an invalid
// value makes the Ingress fail closed. ParseProtection does the same for a ConfigMap, from the finding.
func (r *reader) getRateLimit(name string) int {
	if r.takenOverClass != nil || r.isConfigMap() {
		return r.getInt(name, maxLimit, 0)
	}

	limit, err := strconv.Atoi(cmp.Or(r.getString(name), "0"))
	if err != nil || limit < 0 {
		r.failClosed(name, "write a whole number, or 0 for no limit")
		return 0
	}
	return min(limit, maxLimit)
}

// readAccessControl reads the source ranges and the authentication settings. If one of them is invalid, the Ingress
// fails closed.
func (r *reader) readAccessControl() {
	access := r.readRangesAndBasicAuth()
	access.External = r.readExternalAuth()
	r.setAccess(access)
}

// readRangesAndBasicAuth reads the checks that need no authentication server.
func (r *reader) readRangesAndBasicAuth() model.AccessControl {
	allowlistName := r.chooseAnnotationName("allowlist-source-range", "whitelist-source-range")
	// ingress-nginx ignores an empty value under the old name. But a template may have left out the addresses.
	if _, isSet := r.annotations[AnnotationPrefix+allowlistName]; !isSet && r.takenOverClass == nil {
		allowlistName = "whitelist-source-range"
	}

	return model.AccessControl{
		Allow: r.readSourceRanges(allowlistName),
		Deny:  r.readSourceRanges("denylist-source-range"),
		Basic: r.readBasicAuth(),
	}
}

// setAccess reads how the checks in access combine, and stores them in the policy if there are any.
func (r *reader) setAccess(access model.AccessControl) {
	// ingress-nginx does not trim newlines from this value, and treats everything except "any" as "all".
	satisfy := strings.Trim(r.getRaw("satisfy"), " \t\r")
	switch satisfy {
	case "", "all":
	case "any":
		access.SatisfyAny = true
	default:
		r.reportHint("satisfy", `all checks must pass; write "any" or "all"`)
	}

	if len(access.Allow)+len(access.Deny) > 0 || access.Basic != nil || access.External != nil {
		r.Policy.Access = &access
	}
}

// readBasicAuth reads the annotations for HTTP basic authentication. It returns nil if neither auth-type nor
// auth-secret is set.
func (r *reader) readBasicAuth() *model.BasicAuth {
	authType := r.getString("auth-type")
	secret := strings.TrimPrefix(r.getString("auth-secret"), r.namespace+"/")
	realm := strings.Map(dropUnquotableRune, r.getString("auth-realm"))
	secretType := r.getString("auth-secret-type")
	if r.getRaw("auth-type") == "" && secret == "" {
		return nil
	}

	auth := &model.BasicAuth{Realm: realm, Secret: secret}
	switch secretType {
	case "", "auth-file":
	case "auth-map":
		auth.KeyPerUser = true
	default:
		r.failClosed("auth-secret-type", `write "auth-file" or "auth-map"`)
	}

	if realm == "off" {
		r.reportProblem("auth-realm", "minato asks for a password, although nginx does not with this realm; remove "+
			"auth-type and auth-secret if everybody may have access")
	}

	switch {
	case authType != "basic":
		r.failClosed("auth-type", `minato supports only "basic"`)
	case secret == "":
		r.failClosed("auth-secret", "it names no Secret")
	case strings.Contains(secret, "/"):
		r.failClosed("auth-secret", "it names a Secret of another namespace")
	}
	return auth
}

// dropUnquotableRune is a mapping for strings.Map. It drops the characters that are unsafe in a quoted header value.
func dropUnquotableRune(c rune) rune {
	if c < ' ' || c > '~' || c == '"' || c == '\\' {
		return -1
	}
	return c
}
