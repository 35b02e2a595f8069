package ingress

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/source/nginx"
)

// controllerDomain matches the domains of annotations for ingress controllers, whatever prefix they were started with.
var controllerDomain = regexp.MustCompile(
	`ingress|nginx|haproxy|traefik|konghq|contour|apisix|higress|ambassador|(^|\.)f5\.com$|^zalando\.org$`)

// annotationRule is a row of the table of what annotations ask for.
type annotationRule struct {
	patterns        string            // patterns of the name after the slash, separated by spaces
	intent          annotationIntent  // of what is asked
	controllersOnly bool              // counts only with a domain that matches controllerDomain
	isHarmless      func(string) bool // reports whether a value asks for nothing; nil: none does but those of isOff
	namesObject     bool              // the value names an object, so words such as "none" turn nothing off
}

type annotationIntent uint8

const (
	intentNone          annotationIntent = iota // that keeps anybody out: the annotation may be ignored
	intentCanary                                // to get a share of another Ingress's requests
	intentRestrictPaths                         // to protect the paths of the Ingress
	intentRestrictHosts                         // to protect its hosts with all their paths
	intentRegex                                 // to read its paths as regular expressions
)

// annotationRules says what annotations ask for, if package nginx does not know them. The first row with the name counts, and a
// name without a row asks for nothing.
//
// Rows for every domain have ingress-nginx's own names, because its prefix can be chosen; haproxy-ingress and the ALB
// controller use the same ones. Rows for controllers only have words that tell protection in names that nobody has
// listed yet.
var annotationRules = []annotationRule{
	{patterns: "canary", intent: intentCanary},
	{patterns: "use-regex path-regex", intent: intentRegex, controllersOnly: true},
	{
		patterns: "*cors-* limit-* *rate-limit* ratelimit* *access-log* *lb-method ssl-policy *health*check*",
		intent:   intentNone,
	},
	{patterns: "auth-tls-secret", intent: intentRestrictHosts, namesObject: true},
	{patterns: "auth-proxy-set-headers", intent: intentRestrictPaths, namesObject: true},
	{patterns: "auth-tls-*", intent: intentRestrictHosts},
	{patterns: "server-snippet server-snippets", intent: intentRestrictHosts, isHarmless: nginx.IsHarmlessSnippet},
	{patterns: "*-snippet *-snippets", intent: intentRestrictPaths, isHarmless: nginx.IsHarmlessSnippet},
	{patterns: "allowlist-source-range whitelist-source-range inbound-cidrs", intent: intentRestrictPaths, isHarmless: allowsAllAddresses},
	{
		patterns: "auth-* enable-global-auth *-source-range satisfy enable-modsecurity enable-owasp-core-rules",
		intent:   intentRestrictPaths,
	},
	{patterns: "permanent-redirect temporal-redirect", intent: intentRestrictPaths, controllersOnly: true}, // no request reaches the backend
	{patterns: "router.entrypoints frontend-entry-points", intent: intentRestrictPaths, controllersOnly: true, isHarmless: isPublicEntryPoint},
	{
		patterns:        "*auth* *allow* *deny* *white*list* *black*list* *block* *restrict* *protect* *security* *mutual* *client-ca*",
		intent:          intentRestrictPaths,
		controllersOnly: true,
	},
	{
		patterns:        "*jwt* *oidc* *csrf* *waf* *modsec* *acl* *cidr* *polic* *method* conditions.* headers.*",
		intent:          intentRestrictPaths,
		controllersOnly: true,
	},
	{
		patterns:        "*middleware* *plugin* *filter* *predicate* *tls.options *ssl-profile* config-* *internal* *private*",
		intent:          intentRestrictPaths,
		controllersOnly: true,
	},
}

// classifyAnnotation is what an annotation asks for. foreign reports whether it is for an ingress controller at all.
func classifyAnnotation(key, value string) (kind annotationIntent, foreign bool) {
	domain, name, ok := strings.Cut(strings.ToLower(key), "/")
	if !ok {
		return intentNone, false
	}

	foreign = controllerDomain.MatchString(domain)
	for _, d := range annotationRules {
		if (d.controllersOnly && !foreign) || !MatchesAny(d.patterns, name) {
			continue
		}
		if (isOff(value) && (!d.namesObject || value == "")) || (d.isHarmless != nil && d.isHarmless(value)) {
			return intentNone, foreign
		}
		return d.intent, true
	}
	return intentNone, foreign
}

// MatchesAny reports whether a name matches one of the patterns, which are separated by spaces.
func MatchesAny(patterns, name string) bool {
	for p := range strings.FieldsSeq(patterns) {
		if ok, err := path.Match(p, name); ok && err == nil {
			return true
		}
	}
	return false
}

// isOff reports whether a value turns a feature off.
func isOff(value string) bool {
	value = strings.TrimSpace(value)
	return value == "" || nginx.IsOff(value)
}

func splitList(value string) []string {
	return strings.FieldsFunc(value, func(r rune) bool { return r == ',' || r == ' ' || r == '\n' })
}

// allowsAllAddresses reports whether source ranges are all addresses, as cert-manager writes them for its challenges.
func allowsAllAddresses(value string) bool {
	ranges := splitList(value)
	return slices.Contains(ranges, "0.0.0.0/0") && slices.Contains(ranges, "::/0")
}

// isPublicEntryPoint reports whether Traefik's entry points are those on ports 80 and 443 that its charts make.
func isPublicEntryPoint(value string) bool {
	return !slices.ContainsFunc(splitList(value), func(name string) bool {
		return !slices.Contains([]string{"web", "websecure", "http", "https"}, name)
	})
}

// applyUnhandledAnnotations reads what the annotations of an Ingress ask for, but for those in known. It returns those of ingress
// controllers that have no effect.
func applyUnhandledAnnotations(out *model.Ingress, annotations map[string]string, known map[string]bool) (ignored []string) {
	p := out.Protection()
	p.Annotations = slices.Clone(p.Annotations)
	for key, value := range annotations {
		if known[key] {
			continue
		}

		kind, foreign := classifyAnnotation(key, value)
		switch kind {
		case intentCanary:
			out.Canary = &model.Canary{}
		case intentRegex:
			out.UseRegex = true
			ignored = append(ignored, key)
		case intentRestrictPaths, intentRestrictHosts:
			p.Annotations = append(p.Annotations, key)
			p.CoversHosts = p.CoversHosts || kind == intentRestrictHosts
		default:
			if foreign {
				ignored = append(ignored, key)
			}
		}
	}

	slices.Sort(p.Annotations)
	out.SetProtection(p)
	slices.Sort(ignored)
	return ignored
}

// otherControllerDomain matches the domains of annotations that are surely meant for another controller than ingress-nginx.
var otherControllerDomain = regexp.MustCompile(`traefik|haproxy|konghq|contour|apisix|higress|ambassador|cilium|` +
	`^(alb|appgw)\.ingress\.|^nginx\.(org|com)$|(^|\.)f5\.com$|^zalando\.org$`)

// nginxAccessAnnotations are the annotations of ingress-nginx that keep requests out by themselves.
const nginxAccessAnnotations = "auth-tls-secret auth-type auth-url enable-modsecurity *-source-range server-snippet " +
	"configuration-snippet stream-snippet"

// ignoredByNginx returns the annotations that ask for something, but that the ingress-nginx of a class has never read.
// It adds them to known. Without the flag --annotations-prefix, and without an annotation that has the usual prefix,
// another prefix may have been in use.
func ignoredByNginx(
	annotations map[string]string, known map[string]bool, class *nginx.GlobalConfig,
) (ignored []string) {
	if class == nil || class.MaybeOtherController {
		return nil
	}

	usual := class.Flags.AnnotationsPrefix != ""
	for key := range annotations {
		usual = usual || strings.HasPrefix(key, nginx.AnnotationPrefix)
	}

	for key, value := range annotations {
		domain, name, _ := strings.Cut(key, "/")
		kind, _ := classifyAnnotation(key, value)
		mayBeRead := domain+"/" == nginx.AnnotationPrefix || (!usual && !otherControllerDomain.MatchString(domain))
		if known[key] || kind == intentNone || (mayBeRead && (kind == intentCanary || MatchesAny(nginxAccessAnnotations, name))) {
			continue
		}
		known[key], ignored = true, append(ignored, key)
	}
	return ignored
}

// ignoredOnCanary returns the keys, as they are written, of the annotations for ingress controllers that have no effect
// on a canary. It adds them to known.
func ignoredOnCanary(
	annotations map[string]string, known map[string]bool, class *nginx.GlobalConfig,
) (ignored []string) {
	for key, value := range annotations {
		_, forController := classifyAnnotation(key, value)
		if !forController || nginx.AppliesToCanary(key) {
			continue
		}
		known[key] = true

		name, usual := strings.CutPrefix(key, nginx.AnnotationPrefix)
		if usual && class != nil && class.Flags.AnnotationsPrefix != "" { // see withDefaultPrefix
			key = class.Flags.AnnotationsPrefix + name
		}
		ignored = append(ignored, key)
	}

	slices.Sort(ignored)
	return ignored
}

// RestrictsAccess reports whether an annotation asks some controller to keep requests out.
func RestrictsAccess(key, value string) bool {
	kind, _ := classifyAnnotation(key, value)
	return kind == intentRestrictPaths || kind == intentRestrictHosts
}

// CountAliases returns the number of names in the annotation server-alias, without reading them.
func CountAliases(annotations map[string]string) int {
	return len(splitList(annotations[nginx.AnnotationPrefix+"server-alias"]))
}
