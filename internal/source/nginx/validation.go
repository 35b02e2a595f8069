package nginx

import (
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// Since version 1.12, ingress-nginx validates annotations, and rejects many values that nginx could use. minato still
// applies those values, because earlier versions did. This file reports the difference. The observed behavior is
// recorded in test/oracle/nginx.

// nginxReaction describes what ingress-nginx does when it rejects a value. The text is used in findings.
type nginxReaction string

const (
	reactionIgnoreValue nginxReaction = "ignores this value"
	reactionDropIngress nginxReaction = "does not serve an Ingress with this value"
	reactionSkipAuth    nginxReaction = "ignores auth-url beside this value"
	reactionAllowAll    nginxReaction = "allows all origins with this value"
)

// validationRule describes which values ingress-nginx accepts for some annotations.
type validationRule struct {
	annotationNames string // space-separated
	accepts         func(value string) bool
	reaction        nginxReaction
}

// regexValidator returns a function that reports whether a whole value matches pattern. The pattern is compiled on
// first use, because most processes never validate an annotation.
func regexValidator(pattern string) func(string) bool {
	compiled := sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile("^(" + pattern + ")$") })
	return func(value string) bool { return compiled().MatchString(value) }
}

// charsetValidator returns a function that accepts values made of the usual characters in names and paths, plus
// extraChars.
func charsetValidator(extraChars string) func(string) bool {
	return regexValidator(`[-\w.~/:` + regexp.QuoteMeta(extraChars) + `]*`)
}

func isBool(value string) bool {
	_, err := strconv.ParseBool(value)
	return err == nil
}

// Additional characters that ingress-nginx allows in URLs and in regular expressions.
const (
	urlChars   = ",?&="
	regexChars = `^$[](){}*+?|&=\`
)

var (
	isValidServerName = regexValidator(`\s*[-\w.~/:` + regexp.QuoteMeta(regexChars) + `]*\s*`)
	isValidURL        = charsetValidator(urlChars + " ")
)

func isValidServerList(list string) bool {
	return !slices.ContainsFunc(strings.Split(list, ","), func(name string) bool { return !isValidServerName(name) })
}

// validationRules mirrors the annotation validation of ingress-nginx. It omits the annotations for which both
// ingress-nginx and minato replace an invalid value with the default.
var validationRules = []validationRule{
	{"from-to-www-redirect relative-redirects ssl-passthrough upstream-hash-by-subset " +
		"auth-tls-pass-certificate-to-upstream", isBool, reactionDropIngress},
	{"permanent-redirect-code temporal-redirect-code limit-rps limit-rpm limit-connections upstream-hash-by-subset-size",
		regexValidator(`[-+]?\d+`), reactionDropIngress},
	{"permanent-redirect temporal-redirect", charsetValidator(urlChars), reactionDropIngress},
	{"x-forwarded-prefix", charsetValidator("$ "), reactionDropIngress},
	{"upstream-vhost", isValidServerName, reactionDropIngress},
	{"server-alias", isValidServerList, reactionDropIngress},
	{"upstream-hash-by", regexValidator(`[-\w${} ]*`), reactionDropIngress},
	{"load-balance", regexValidator(`\s*(round_robin|chash|chashsubset|sticky_balanced|sticky_persistent|ewma)\s*`),
		reactionDropIngress},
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
	{"mirror-target mirror-host proxy-ssl-name", isValidServerName, reactionIgnoreValue},
	{"cors-allow-origin", regexValidator(`([-A-Za-z\d.*:, ]|://)*`), reactionAllowAll},
	{"cors-allow-headers", regexValidator(`[-\w, ]*`), reactionIgnoreValue},
	{"cors-allow-methods", regexValidator(`( *[A-Za-z]+ *,? *)+`), reactionIgnoreValue},
	{"cors-expose-headers", regexValidator(`[-\w*, ]*`), reactionIgnoreValue},
	{"canary-by-header canary-by-header-value canary-by-cookie session-cookie-name session-cookie-domain",
		charsetValidator(" "), reactionIgnoreValue},
	{"canary-by-header-pattern", charsetValidator(regexChars), reactionIgnoreValue},
	{"canary-weight canary-weight-total cors-max-age limit-burst-multiplier limit-rate limit-rate-after " +
		"proxy-connect-timeout proxy-read-timeout proxy-send-timeout proxy-next-upstream-tries",
		regexValidator(`[-+]?\d+`), reactionIgnoreValue},
	{"affinity affinity-canary-behavior proxy-request-buffering mirror-request-body",
		regexValidator(`[^A-Z]*`), reactionIgnoreValue},
	{"session-cookie-samesite", regexValidator(`\s*(None|Lax|Strict)\s*`), reactionIgnoreValue},
	{"proxy-body-size", regexValidator(`(?i) *\d+[kmg]? *`), reactionIgnoreValue},
}

// isValidationEnabled reports whether the class was taken over from an ingress-nginx that validated annotations.
func (r *reader) isValidationEnabled() bool {
	return r.takenOverClass != nil && !r.takenOverClass.Flags.NoAnnotationValidation
}

// reportRejectedValues reports the annotation values that ingress-nginx would reject but minato applies.
func (r *reader) reportRejectedValues() {
	if !r.isValidationEnabled() || r.takenOverClass.MaybeOtherController {
		return
	}

	for _, key := range slices.Sorted(maps.Keys(r.annotations)) {
		name, hasPrefix := strings.CutPrefix(key, AnnotationPrefix)
		if !hasPrefix {
			continue
		}
		coversName := func(rule validationRule) bool { return containsWord(rule.annotationNames, name) }
		i := slices.IndexFunc(validationRules, coversName)
		if i < 0 {
			continue
		}

		rule := validationRules[i]
		value := r.annotations[key]
		if value == "" || rule.accepts(value) || r.isUnusedAuthAnnotation(name) {
			continue
		}
		// If a canary does not use the annotation, an invalid value matters only if ingress-nginx drops the whole Ingress.
		if rule.reaction != reactionDropIngress && r.isInheritedByCanary(name) {
			continue
		}
		// Avoid a second finding for the same annotation if ingress-nginx would merely ignore the value.
		if rule.reaction == reactionIgnoreValue && slices.Contains(r.namesWithFindings, name) {
			continue
		}
		r.reportProblem(name, "unlike minato, ingress-nginx 1.15 %s", rule.reaction)
	}
}

// isUnusedAuthAnnotation reports whether an annotation configures a kind of authentication that the Ingress does not
// use.
func (r *reader) isUnusedAuthAnnotation(name string) bool {
	enabledBy := "auth-url"
	if name == "auth-realm" {
		enabledBy = "auth-type"
	} else if strings.HasPrefix(name, "auth-tls-") {
		enabledBy = "auth-tls-secret"
	}
	return strings.HasPrefix(name, "auth-") && r.annotations[AnnotationPrefix+enabledBy] == ""
}
