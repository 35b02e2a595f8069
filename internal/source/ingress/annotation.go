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

// demand is a row of the table of what annotations ask for.
type demand struct {
	names string            // patterns of the name after the slash, separated by spaces
	kind  demandKind        // of what is asked
	only  bool              // counts only with a domain that matches controllerDomain
	open  func(string) bool // reports whether a value asks for nothing; nil: none does but those of isOff
	named bool              // the value names an object, so words such as "none" turn nothing off
}

type demandKind uint8

const (
	demandNothing demandKind = iota // that keeps anybody out: the annotation may be ignored
	demandCanary                    // to get a share of another Ingress's requests
	demandPaths                     // to protect the paths of the Ingress
	demandHosts                     // to protect its hosts with all their paths
	demandRegex                     // to read its paths as regular expressions
)

// demands says what annotations ask for, if package nginx does not know them. The first row with the name counts, and a
// name without a row asks for nothing.
//
// Rows for every domain have ingress-nginx's own names, because its prefix can be chosen; haproxy-ingress and the ALB
// controller use the same ones. Rows for controllers only have words that tell protection in names that nobody has
// listed yet.
var demands = []demand{
	{names: "canary", kind: demandCanary},
	{names: "use-regex path-regex", kind: demandRegex, only: true},
	{
		names: "*cors-* limit-* *rate-limit* ratelimit* *access-log* *lb-method ssl-policy *health*check*",
		kind:  demandNothing,
	},
	{names: "auth-tls-secret", kind: demandHosts, named: true},
	{names: "auth-proxy-set-headers", kind: demandPaths, named: true},
	{names: "auth-tls-*", kind: demandHosts},
	{names: "server-snippet server-snippets", kind: demandHosts, open: nginx.IsHarmlessSnippet},
	{names: "*-snippet *-snippets", kind: demandPaths, open: nginx.IsHarmlessSnippet},
	{names: "allowlist-source-range whitelist-source-range inbound-cidrs", kind: demandPaths, open: isEverybody},
	{
		names: "auth-* enable-global-auth *-source-range satisfy enable-modsecurity enable-owasp-core-rules",
		kind:  demandPaths,
	},
	{names: "permanent-redirect temporal-redirect", kind: demandPaths, only: true}, // no request reaches the backend
	{names: "router.entrypoints frontend-entry-points", kind: demandPaths, only: true, open: isPublicEntryPoint},
	{
		names: "*auth* *allow* *deny* *white*list* *black*list* *block* *restrict* *protect* *security* *mutual* *client-ca*",
		kind:  demandPaths,
		only:  true,
	},
	{
		names: "*jwt* *oidc* *csrf* *waf* *modsec* *acl* *cidr* *polic* *method* conditions.* headers.*",
		kind:  demandPaths,
		only:  true,
	},
	{
		names: "*middleware* *plugin* *filter* *predicate* *tls.options *ssl-profile* config-* *internal* *private*",
		kind:  demandPaths,
		only:  true,
	},
}

// demanded is what an annotation asks for. foreign reports whether it is for an ingress controller at all.
func demanded(key, value string) (kind demandKind, foreign bool) {
	domain, name, ok := strings.Cut(strings.ToLower(key), "/")
	if !ok {
		return demandNothing, false
	}

	foreign = controllerDomain.MatchString(domain)
	for _, d := range demands {
		if (d.only && !foreign) || !MatchesAny(d.names, name) {
			continue
		}
		if (isOff(value) && (!d.named || value == "")) || (d.open != nil && d.open(value)) {
			return demandNothing, foreign
		}
		return d.kind, true
	}
	return demandNothing, foreign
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

func list(value string) []string {
	return strings.FieldsFunc(value, func(r rune) bool { return r == ',' || r == ' ' || r == '\n' })
}

// isEverybody reports whether source ranges are all addresses, as cert-manager writes them for its challenges.
func isEverybody(value string) bool {
	ranges := list(value)
	return slices.Contains(ranges, "0.0.0.0/0") && slices.Contains(ranges, "::/0")
}

// isPublicEntryPoint reports whether Traefik's entry points are those on ports 80 and 443 that its charts make.
func isPublicEntryPoint(value string) bool {
	return !slices.ContainsFunc(list(value), func(name string) bool {
		return !slices.Contains([]string{"web", "websecure", "http", "https"}, name)
	})
}

// demandsOf reads what the annotations of an Ingress ask for, but for those in known. It returns those of ingress
// controllers that have no effect.
func demandsOf(out *model.Ingress, annotations map[string]string, known map[string]bool) (ignored []string) {
	p := out.Protection()
	p.Annotations = slices.Clone(p.Annotations)
	for key, value := range annotations {
		if known[key] {
			continue
		}

		kind, foreign := demanded(key, value)
		switch kind {
		case demandCanary:
			out.Canary = &model.Canary{}
		case demandRegex:
			out.UseRegex = true
			ignored = append(ignored, key)
		case demandPaths, demandHosts:
			p.Annotations = append(p.Annotations, key)
			p.CoversHosts = p.CoversHosts || kind == demandHosts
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

// vendorDomain matches the domains of annotations that are surely meant for another controller than ingress-nginx.
var vendorDomain = regexp.MustCompile(`traefik|haproxy|konghq|contour|apisix|higress|ambassador|cilium|` +
	`^(alb|appgw)\.ingress\.|^nginx\.(org|com)$|(^|\.)f5\.com$|^zalando\.org$`)

// nginxProtects are the annotations of ingress-nginx that keep requests out by themselves.
const nginxProtects = "auth-tls-secret auth-type auth-url enable-modsecurity *-source-range server-snippet " +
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
		kind, _ := demanded(key, value)
		mayBeRead := domain+"/" == nginx.AnnotationPrefix || (!usual && !vendorDomain.MatchString(domain))
		if known[key] || kind == demandNothing || (mayBeRead && (kind == demandCanary || MatchesAny(nginxProtects, name))) {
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
		_, forController := demanded(key, value)
		if !forController || nginx.AppliesToCanary(key) {
			continue
		}
		known[key] = true

		name, usual := strings.CutPrefix(key, nginx.AnnotationPrefix)
		if usual && class != nil && class.Flags.AnnotationsPrefix != "" { // see withUsualPrefix
			key = class.Flags.AnnotationsPrefix + name
		}
		ignored = append(ignored, key)
	}

	slices.Sort(ignored)
	return ignored
}

// RestrictsAccess reports whether an annotation asks some controller to keep requests out.
func RestrictsAccess(key, value string) bool {
	kind, _ := demanded(key, value)
	return kind == demandPaths || kind == demandHosts
}

// CountAliases returns the number of names in the annotation server-alias, without reading them.
func CountAliases(annotations map[string]string) int {
	return len(list(annotations[nginx.AnnotationPrefix+"server-alias"]))
}
