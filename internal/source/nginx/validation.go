package nginx

import (
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// ingress-nginx validates annotations since 1.12, and refuses many values that nginx could use. minato applies them all
// the same, because earlier releases did. This file names the difference. test/nginxoracle has what was observed.

// reaction is what ingress-nginx does about a value that it refuses.
type reaction string

const (
	ignores    reaction = "ignores this value"
	drops      reaction = "does not serve an Ingress with this value"
	opensLogin reaction = "ignores auth-url beside this value"
)

// validation is a row of the table of what ingress-nginx accepts.
type validation struct {
	names    string
	accepts  func(value string) bool
	reaction reaction
}

// matching compiles its pattern at the first use, because most processes never validate an annotation.
func matching(pattern string) func(string) bool {
	compiled := sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile("^(" + pattern + ")$") })
	return func(value string) bool { return compiled().MatchString(value) }
}

// nameWith accepts the characters of names and paths, and some more.
func nameWith(more string) func(string) bool {
	return matching(`[-\w.~/:` + regexp.QuoteMeta(more) + `]*`)
}

func isBool(value string) bool {
	_, err := strconv.ParseBool(value)
	return err == nil
}

const ofURLs, ofExpressions = ",?&=", `^$[](){}*+?|&=\`

var (
	isServer = matching(`\s*[-\w.~/:` + regexp.QuoteMeta(ofExpressions) + `]*\s*`)
	isURL    = nameWith(ofURLs + " ")
)

// validations leaves out the annotations for which both programs take the default.
var validations = []validation{
	{"from-to-www-redirect relative-redirects ssl-passthrough upstream-hash-by-subset " +
		"auth-tls-pass-certificate-to-upstream", isBool, drops},
	{"permanent-redirect-code temporal-redirect-code limit-rps limit-rpm limit-connections upstream-hash-by-subset-size",
		matching(`[-+]?\d+`), drops},
	{"permanent-redirect temporal-redirect", nameWith(ofURLs), drops},
	{"x-forwarded-prefix", nameWith("$ "), drops},
	{"upstream-vhost", isServer, drops},
	{"server-alias", func(list string) bool {
		return !slices.ContainsFunc(strings.Split(list, ","), func(name string) bool { return !isServer(name) })
	}, drops},
	{"upstream-hash-by", matching(`[-\w${} ]*`), drops},
	{"load-balance", matching(`\s*(round_robin|chash|chashsubset|sticky_balanced|sticky_persistent|ewma)\s*`), drops},
	{"connection-proxy-header", matching(` *(close|keep-alive) *`), drops},
	{"client-body-buffer-size", matching(`(?i)[\d ]+[bkmg]? *`), drops},
	{"custom-http-errors", matching(`( *[45]\d\d *,? *)*`), drops},
	{"ssl-ciphers", matching(`[-\w!:+@= ]*`), drops},
	{"default-backend", matching(`[a-z]([-a-z\d]*[a-z\d])?`), drops},
	{"auth-realm", nameWith(" "), drops},
	{"auth-url", nameWith(ofURLs + "$ "), drops},
	{"auth-response-headers", matching(` *[-\w]* *(, *[-\w]* *)*`), drops},
	{"auth-proxy-set-headers", matching(`.+/.+`), drops},
	{"auth-tls-error-page", matching(`[-\w./:@ ]*`), drops},
	{"auth-request-redirect", isURL, opensLogin},
	{"auth-always-set-cookie", isBool, opensLogin},
	{"auth-signin", nameWith(ofURLs + "$ "), ignores},
	{"auth-signin-redirect-param session-cookie-path", isURL, ignores},
	{"auth-cache-key", matching(`[-\w${} ]*`), ignores},
	{"rewrite-target app-root", nameWith("$"), ignores},
	{"mirror-target mirror-host proxy-ssl-name", isServer, ignores},
	{"cors-allow-origin", matching(`[^\r\n]*`), ignores},
	{"cors-allow-headers", matching(`[-\w, ]*`), ignores},
	{"cors-allow-methods", matching(`( *[A-Za-z]+ *,? *)+`), ignores},
	{"cors-expose-headers", matching(`[-\w*, ]*`), ignores},
	{"canary-by-header canary-by-header-value canary-by-cookie session-cookie-name session-cookie-domain", nameWith(" "),
		ignores},
	{"canary-by-header-pattern", nameWith(ofExpressions), ignores},
	{"canary-weight canary-weight-total cors-max-age limit-burst-multiplier limit-rate limit-rate-after " +
		"proxy-connect-timeout proxy-read-timeout proxy-send-timeout proxy-next-upstream-tries",
		matching(`[-+]?\d+`), ignores},
	{"affinity affinity-canary-behavior proxy-request-buffering mirror-request-body", matching(`[^A-Z]*`), ignores},
	{"session-cookie-samesite", matching(`\s*(None|Lax|Strict)\s*`), ignores},
	{"proxy-body-size", matching(`(?i) *\d+[kmg]? *`), ignores},
}

// validates reports whether the controller of the class has validated annotations.
func (r *reader) validates() bool { return r.class != nil && !r.class.Flags.NoAnnotationValidation }

// refusedValues reports the values that have another result in ingress-nginx, because it refuses them.
func (r *reader) refusedValues() {
	if !r.validates() || r.class.MaybeOtherController {
		return
	}

	for _, key := range slices.Sorted(maps.Keys(r.annotations)) {
		name, ours := strings.CutPrefix(key, AnnotationPrefix)
		at := slices.IndexFunc(validations, func(v validation) bool { return ours && listed(v.names, name) })
		if value := r.annotations[key]; at < 0 || value == "" || validations[at].accepts(value) || r.idle(name) {
			continue
		}

		does := validations[at].reaction
		if does != drops && r.mainDecides(name) {
			continue
		}
		if does != ignores || !slices.Contains(r.reported, name) {
			r.problem(name, "unlike minato, ingress-nginx 1.15 %s", does)
		}
	}
}

// idle reports whether an annotation belongs to a kind of login that the Ingress lacks.
func (r *reader) idle(name string) bool {
	main := "auth-url"
	if name == "auth-realm" {
		main = "auth-type"
	} else if strings.HasPrefix(name, "auth-tls-") {
		main = "auth-tls-secret"
	}
	return strings.HasPrefix(name, "auth-") && r.annotations[AnnotationPrefix+main] == ""
}
