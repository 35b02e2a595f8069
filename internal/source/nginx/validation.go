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
	reactionIgnoreValue reaction = "ignores this value"
	reactionDropIngress reaction = "does not serve an Ingress with this value"
	reactionSkipAuth    reaction = "ignores auth-url beside this value"
)

// validationRule is a row of the table of what ingress-nginx accepts.
type validationRule struct {
	names    string
	accepts  func(value string) bool
	reaction reaction
}

// regexValidator compiles its pattern at the first use, because most processes never validate an annotation.
func regexValidator(pattern string) func(string) bool {
	compiled := sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile("^(" + pattern + ")$") })
	return func(value string) bool { return compiled().MatchString(value) }
}

// charsetValidator accepts the characters of names and paths, and some more.
func charsetValidator(more string) func(string) bool {
	return regexValidator(`[-\w.~/:` + regexp.QuoteMeta(more) + `]*`)
}

func isBool(value string) bool {
	_, err := strconv.ParseBool(value)
	return err == nil
}

const urlChars, regexChars = ",?&=", `^$[](){}*+?|&=\`

var (
	isValidServer = regexValidator(`\s*[-\w.~/:` + regexp.QuoteMeta(regexChars) + `]*\s*`)
	isValidURL    = charsetValidator(urlChars + " ")
)

// validationRules leaves out the annotations for which both programs take the default.
var validationRules = []validationRule{
	{"from-to-www-redirect relative-redirects ssl-passthrough upstream-hash-by-subset " +
		"auth-tls-pass-certificate-to-upstream", isBool, reactionDropIngress},
	{"permanent-redirect-code temporal-redirect-code limit-rps limit-rpm limit-connections upstream-hash-by-subset-size",
		regexValidator(`[-+]?\d+`), reactionDropIngress},
	{"permanent-redirect temporal-redirect", charsetValidator(urlChars), reactionDropIngress},
	{"x-forwarded-prefix", charsetValidator("$ "), reactionDropIngress},
	{"upstream-vhost", isValidServer, reactionDropIngress},
	{"server-alias", func(list string) bool {
		return !slices.ContainsFunc(strings.Split(list, ","), func(name string) bool { return !isValidServer(name) })
	}, reactionDropIngress},
	{"upstream-hash-by", regexValidator(`[-\w${} ]*`), reactionDropIngress},
	{"load-balance", regexValidator(`\s*(round_robin|chash|chashsubset|sticky_balanced|sticky_persistent|ewma)\s*`), reactionDropIngress},
	{"connection-proxy-header", regexValidator(` *(close|keep-alive) *`), reactionDropIngress},
	{"client-body-buffer-size", regexValidator(`(?i)[\d ]+[bkmg]? *`), reactionDropIngress},
	{"custom-http-errors", regexValidator(`( *[45]\d\d *,? *)*`), reactionDropIngress},
	{"ssl-ciphers", regexValidator(`[-\w!:+@= ]*`), reactionDropIngress},
	{"default-backend", regexValidator(`[a-z]([-a-z\d]*[a-z\d])?`), reactionDropIngress},
	{"auth-realm", charsetValidator(" "), reactionDropIngress},
	{"auth-url", charsetValidator(urlChars + "$ "), reactionDropIngress},
	{"auth-response-headers", regexValidator(` *[-\w]* *(, *[-\w]* *)*`), reactionDropIngress},
	{"auth-proxy-set-headers", regexValidator(`.+/.+`), reactionDropIngress},
	{"auth-tls-error-page", regexValidator(`[-\w./:@ ]*`), reactionDropIngress},
	{"auth-request-redirect", isValidURL, reactionSkipAuth},
	{"auth-always-set-cookie", isBool, reactionSkipAuth},
	{"auth-signin", charsetValidator(urlChars + "$ "), reactionIgnoreValue},
	{"auth-signin-redirect-param session-cookie-path", isValidURL, reactionIgnoreValue},
	{"auth-cache-key", regexValidator(`[-\w${} ]*`), reactionIgnoreValue},
	{"rewrite-target app-root", charsetValidator("$"), reactionIgnoreValue},
	{"mirror-target mirror-host proxy-ssl-name", isValidServer, reactionIgnoreValue},
	{"cors-allow-origin", regexValidator(`[^\r\n]*`), reactionIgnoreValue},
	{"cors-allow-headers", regexValidator(`[-\w, ]*`), reactionIgnoreValue},
	{"cors-allow-methods", regexValidator(`( *[A-Za-z]+ *,? *)+`), reactionIgnoreValue},
	{"cors-expose-headers", regexValidator(`[-\w*, ]*`), reactionIgnoreValue},
	{"canary-by-header canary-by-header-value canary-by-cookie session-cookie-name session-cookie-domain", charsetValidator(" "),
		reactionIgnoreValue},
	{"canary-by-header-pattern", charsetValidator(regexChars), reactionIgnoreValue},
	{"canary-weight canary-weight-total cors-max-age limit-burst-multiplier limit-rate limit-rate-after " +
		"proxy-connect-timeout proxy-read-timeout proxy-send-timeout proxy-next-upstream-tries",
		regexValidator(`[-+]?\d+`), reactionIgnoreValue},
	{"affinity affinity-canary-behavior proxy-request-buffering mirror-request-body", regexValidator(`[^A-Z]*`), reactionIgnoreValue},
	{"session-cookie-samesite", regexValidator(`\s*(None|Lax|Strict)\s*`), reactionIgnoreValue},
	{"proxy-body-size", regexValidator(`(?i) *\d+[kmg]? *`), reactionIgnoreValue},
}

// isValidationEnabled reports whether the controller of the class has validated annotations.
func (r *reader) isValidationEnabled() bool {
	return r.class != nil && !r.class.Flags.NoAnnotationValidation
}

// reportRejectedValues reports the values that have another result in ingress-nginx, because it refuses them.
func (r *reader) reportRejectedValues() {
	if !r.isValidationEnabled() || r.class.MaybeOtherController {
		return
	}

	for _, key := range slices.Sorted(maps.Keys(r.annotations)) {
		name, ours := strings.CutPrefix(key, AnnotationPrefix)
		at := slices.IndexFunc(validationRules, func(v validationRule) bool { return ours && containsWord(v.names, name) })
		if value := r.annotations[key]; at < 0 || value == "" || validationRules[at].accepts(value) || r.isUnusedAuthAnnotation(name) {
			continue
		}

		does := validationRules[at].reaction
		if does != reactionDropIngress && r.isInheritedByCanary(name) {
			continue
		}
		if does != reactionIgnoreValue || !slices.Contains(r.reportedNames, name) {
			r.reportProblem(name, "unlike minato, ingress-nginx 1.15 %s", does)
		}
	}
}

// isUnusedAuthAnnotation reports whether an annotation belongs to a kind of login that the Ingress lacks.
func (r *reader) isUnusedAuthAnnotation(name string) bool {
	main := "auth-url"
	if name == "auth-realm" {
		main = "auth-type"
	} else if strings.HasPrefix(name, "auth-tls-") {
		main = "auth-tls-secret"
	}
	return strings.HasPrefix(name, "auth-") && r.annotations[AnnotationPrefix+main] == ""
}
