package ingress

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// controllerDomainPattern matches the annotation domains of ingress controllers, including custom annotation prefixes.
var controllerDomainPattern = regexp.MustCompile(
	`ingress|nginx|haproxy|traefik|konghq|contour|apisix|higress|ambassador|(^|\.)f5\.com$|^zalando\.org$`)

// annotationRule infers the intent of an annotation from its name.
type annotationRule struct {
	patterns          string // space-separated glob patterns for the name after the slash
	intent            annotationIntent
	controllersOnly   bool              // the rule applies only to domains that match controllerDomainPattern
	isHarmless        func(string) bool // optional; reports whether a value restricts nothing
	valueIsObjectName bool              // so a value such as "none" does not mean "off"
}

// annotationIntent is the effect that an annotation is meant to have on routing or access control.
type annotationIntent uint8

const (
	intentNone          annotationIntent = iota // the annotation is safe to ignore
	intentCanary                                // receive a share of another Ingress's requests
	intentRestrictPaths                         // restrict access to the paths of the Ingress
	intentRestrictHosts                         // restrict access to all paths on the hosts of the Ingress
	intentRegex                                 // treat the paths as regular expressions
)

// annotationRules classifies the annotations that package nginx does not handle. The first matching rule wins. An
// annotation that matches no rule has intentNone.
//
// The annotation names of ingress-nginx are matched under any prefix, because its prefix is configurable, and
// haproxy-ingress and the ALB controller use the same names. Patterns such as "*auth*" catch unknown annotations that
// suggest access control, but only under the prefix of an ingress controller.
var annotationRules = []annotationRule{
	{patterns: "canary", intent: intentCanary},
	{patterns: "use-regex path-regex", intent: intentRegex, controllersOnly: true},
	{
		patterns: "*cors-* limit-* *rate-limit* ratelimit* *access-log* *lb-method ssl-policy *health*check*",
		intent:   intentNone,
	},
	{patterns: "auth-tls-secret", intent: intentRestrictHosts, valueIsObjectName: true},
	{patterns: "auth-proxy-set-headers", intent: intentRestrictPaths, valueIsObjectName: true},
	{patterns: "auth-tls-*", intent: intentRestrictHosts},
	{patterns: "server-snippet server-snippets", intent: intentRestrictHosts, isHarmless: nginx.IsHarmlessSnippet},
	{patterns: "*-snippet *-snippets", intent: intentRestrictPaths, isHarmless: nginx.IsHarmlessSnippet},
	{
		patterns:   "allowlist-source-range whitelist-source-range inbound-cidrs",
		intent:     intentRestrictPaths,
		isHarmless: allowsAllAddresses,
	},
	{
		patterns: "auth-* enable-global-auth *-source-range satisfy enable-modsecurity enable-owasp-core-rules",
		intent:   intentRestrictPaths,
	},
	// A redirect keeps all requests from the backend, so ignoring it would expose the backend.
	{patterns: "permanent-redirect temporal-redirect", intent: intentRestrictPaths, controllersOnly: true},
	{
		patterns:        "router.entrypoints frontend-entry-points",
		intent:          intentRestrictPaths,
		controllersOnly: true,
		isHarmless:      isPublicEntryPoint,
	},
	{
		patterns: "*auth* *allow* *deny* *white*list* *black*list* *block* *restrict* *protect* *security* *mutual* " +
			"*client-ca*",
		intent:          intentRestrictPaths,
		controllersOnly: true,
	},
	{
		patterns:        "*jwt* *oidc* *csrf* *waf* *modsec* *acl* *cidr* *polic* *method* conditions.* headers.*",
		intent:          intentRestrictPaths,
		controllersOnly: true,
	},
	{
		patterns: "*middleware* *plugin* *filter* *predicate* *tls.options *ssl-profile* config-* *internal* " +
			"*private*",
		intent:          intentRestrictPaths,
		controllersOnly: true,
	},
}

// classifyAnnotation returns the intent of an annotation, and whether it is meant for an ingress controller at all.
func classifyAnnotation(key, value string) (intent annotationIntent, forController bool) {
	domain, name, ok := strings.Cut(strings.ToLower(key), "/")
	if !ok {
		return intentNone, false
	}

	forController = controllerDomainPattern.MatchString(domain)
	for _, rule := range annotationRules {
		if (rule.controllersOnly && !forController) || !MatchesAny(rule.patterns, name) {
			continue
		}

		// A value such as "false" turns the annotation off. If the value is an object name, only an empty one does.
		turnedOff := isOff(value) && (!rule.valueIsObjectName || value == "")
		if turnedOff || (rule.isHarmless != nil && rule.isHarmless(value)) {
			return intentNone, forController
		}
		return rule.intent, true
	}
	return intentNone, forController
}

// MatchesAny reports whether name matches one of the space-separated glob patterns.
func MatchesAny(patterns, name string) bool {
	for p := range strings.FieldsSeq(patterns) {
		if ok, err := path.Match(p, name); ok && err == nil {
			return true
		}
	}
	return false
}

// isOff reports whether an annotation value is empty or turns a feature off.
func isOff(value string) bool {
	value = strings.TrimSpace(value)
	return value == "" || nginx.IsOff(value)
}

// splitList splits an annotation value at commas, spaces and newlines.
func splitList(value string) []string {
	return strings.FieldsFunc(value, func(r rune) bool { return r == ',' || r == ' ' || r == '\n' })
}

// allowsAllAddresses reports whether a list of source ranges covers all IPv4 and IPv6 addresses. cert-manager writes
// such a list for its ACME challenges.
func allowsAllAddresses(value string) bool {
	ranges := splitList(value)
	return slices.Contains(ranges, "0.0.0.0/0") && slices.Contains(ranges, "::/0")
}

// isPublicEntryPoint reports whether a list of Traefik entry points has only the default ones for ports 80 and 443.
func isPublicEntryPoint(value string) bool {
	public := []string{"web", "websecure", "http", "https"}
	for _, name := range splitList(value) {
		if !slices.Contains(public, name) {
			return false
		}
	}
	return true
}

// applyUnhandledAnnotations guesses the purpose of each annotation that is not in handled from its name. If one seems
// to restrict access, the Ingress fails closed. The result lists the ingress controller annotations that are ignored.
func applyUnhandledAnnotations(ing *model.Ingress, annotations map[string]string, handled map[string]bool) []string {
	protection := ing.Protection()
	protection.Annotations = slices.Clone(protection.Annotations)

	var ignored []string
	for key, value := range annotations {
		if handled[key] {
			continue
		}

		intent, forController := classifyAnnotation(key, value)
		switch intent {
		case intentCanary:
			// Make the Ingress a canary without a weight, so that it receives no traffic.
			ing.Canary = &model.Canary{}
		case intentRegex:
			// Treat the paths as regular expressions, but still report the annotation as unsupported.
			ing.UseRegex = true
			ignored = append(ignored, key)
		case intentRestrictPaths, intentRestrictHosts:
			protection.Annotations = append(protection.Annotations, key)
			protection.CoversWholeHosts = protection.CoversWholeHosts || intent == intentRestrictHosts
		default:
			if forController {
				ignored = append(ignored, key)
			}
		}
	}

	slices.Sort(protection.Annotations)
	ing.SetProtection(protection)

	slices.Sort(ignored)
	return ignored
}

// otherControllerPattern matches the annotation domains that certainly belong to a controller other than ingress-nginx.
var otherControllerPattern = regexp.MustCompile(`traefik|haproxy|konghq|contour|apisix|higress|ambassador|cilium|` +
	`^(alb|appgw)\.ingress\.|^nginx\.(org|com)$|(^|\.)f5\.com$|^zalando\.org$`)

// nginxAccessAnnotations lists the ingress-nginx annotations that restrict access without needing another annotation.
const nginxAccessAnnotations = "auth-tls-secret auth-type auth-url enable-modsecurity *-source-range server-snippet " +
	"configuration-snippet stream-snippet"

// ignoredByNginx returns the annotations that seem to affect routing or access, but that ingress-nginx ignored when it
// served the class. It adds them to handled, so that they do not make the Ingress fail closed.
func ignoredByNginx(annotations map[string]string, handled map[string]bool, class *nginx.GlobalConfig) []string {
	if class == nil || class.MaybeOtherController {
		return nil
	}

	// The annotation prefix of ingress-nginx is known if --annotations-prefix is given, or if the Ingress uses the default
	// prefix. Otherwise it could have been any prefix.
	prefixKnown := class.Flags.AnnotationsPrefix != ""
	for key := range annotations {
		prefixKnown = prefixKnown || strings.HasPrefix(key, nginx.AnnotationPrefix)
	}

	var ignored []string
	for key, value := range annotations {
		intent, _ := classifyAnnotation(key, value)
		if handled[key] || intent == intentNone {
			continue
		}

		// ingress-nginx may have obeyed a canary or access annotation with its own prefix, so do not report that as ignored.
		domain, name, _ := strings.Cut(key, "/")
		mayHaveNginxPrefix := domain+"/" == nginx.AnnotationPrefix ||
			(!prefixKnown && !otherControllerPattern.MatchString(domain))
		if mayHaveNginxPrefix && (intent == intentCanary || MatchesAny(nginxAccessAnnotations, name)) {
			continue
		}

		handled[key] = true
		ignored = append(ignored, key)
	}
	return ignored
}

// ignoredOnCanary returns the ingress controller annotations that have no effect on a canary, and marks them as
// handled. The returned keys have the prefix that the user wrote, even if that is a custom one.
func ignoredOnCanary(annotations map[string]string, handled map[string]bool, class *nginx.GlobalConfig) []string {
	var ignored []string
	for key, value := range annotations {
		_, forController := classifyAnnotation(key, value)
		if !forController || nginx.AppliesToCanary(key) {
			continue
		}
		handled[key] = true

		name, hasDefaultPrefix := strings.CutPrefix(key, nginx.AnnotationPrefix)
		if hasDefaultPrefix && class != nil && class.Flags.AnnotationsPrefix != "" { // report the user's custom prefix
			key = class.Flags.AnnotationsPrefix + name
		}
		ignored = append(ignored, key)
	}

	slices.Sort(ignored)
	return ignored
}

// IsForController reports whether an annotation is meant for any ingress controller.
func IsForController(key, value string) bool {
	_, forController := classifyAnnotation(key, value)
	return forController
}

// RestrictsAccess reports whether an annotation asks any ingress controller to restrict access.
func RestrictsAccess(key, value string) bool {
	intent, _ := classifyAnnotation(key, value)
	return intent == intentRestrictPaths || intent == intentRestrictHosts
}

// CountAliases returns the number of names in the server-alias annotation, without validating them.
func CountAliases(annotations map[string]string) int {
	return len(splitList(annotations[nginx.AnnotationPrefix+"server-alias"]))
}
