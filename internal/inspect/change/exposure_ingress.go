package change

import (
	"math"
	"regexp"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/gather/manifest"
	"minato/internal/gather/thirdparty"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// tlsAnnotationPattern matches the annotations, as KEY=VALUE, that turn on TLS or name a certificate.
var tlsAnnotationPattern = regexp.MustCompile(`/(router\.tls|force-ssl-redirect|ssl-passthrough)=true$|` +
	`/(certificate-arn|managed-certificates|pre-shared-cert|router\.tls\..+)=.`)

// annotationEnablesTLS reports whether an annotation gives an Ingress TLS without spec.tls.
func annotationEnablesTLS(key, value string) bool {
	isSecureEntryPoint := strings.HasSuffix(key, "/router.entrypoints") && facts.IsSecureEntryPoint(value)
	return isSecureEntryPoint || tlsAnnotationPattern.MatchString(key+"="+value)
}

// ingressHosts holds the settings of hosts, which apply to the paths of all their Ingresses.
type ingressHosts struct {
	tlsClasses map[string]map[string]bool // by host: the classes that have a certificate for it
	nginx      map[classHost]nginxServer
}

type classHost struct{ class, host string }

// nginxServer holds the settings that ingress-nginx applies to a whole host.
type nginxServer struct{ verifiesClients, usesRegex, passesTLSThrough bool }

func (h ingressHosts) addCertificates(ing *model.Ingress) {
	for _, tls := range ing.TLS {
		for _, host := range tls.Hosts {
			if h.tlsClasses[host] == nil {
				h.tlsClasses[host] = map[string]bool{}
			}
			h.tlsClasses[host][ing.Class] = true
		}
	}
}

// hasCertificate reports whether a class has a certificate for a host. An Ingress without a class may be in any class.
func (h ingressHosts) hasCertificate(class, host string) bool {
	classes := h.tlsClasses[host]
	return classes[class] || classes[""] || (class == "" && len(classes) > 0)
}

// addNginxServers records the settings that an Ingress gives its hosts.
func (h ingressHosts) addNginxServers(ing *model.Ingress, protections *manifest.Protections) {
	// ing.Passthrough also depends on a flag of the controller, which the files may not show.
	wantsPassthrough := protections.NginxAnnotation(ingressRef(ing), "ssl-passthrough") == "true"
	tls := ing.Policy().TLS
	verifiesClients := tls.HasClientAuth() && tls.ClientAuth.Mode == model.ClientAuthRequired
	needsRegex := func(path model.IngressPath) bool { return ing.RequiresRegex(path.Path) }

	for _, rule := range ing.Rules {
		key := classHost{ing.Class, rule.Host}
		server := h.nginx[key]
		server.verifiesClients = server.verifiesClients || verifiesClients
		server.usesRegex = server.usesRegex || slices.ContainsFunc(rule.Paths, needsRegex)
		server.passesTLSThrough = server.passesTLSThrough || wantsPassthrough
		h.nginx[key] = server
	}
}

func ingressRef(ing *model.Ingress) model.ObjectRef {
	return model.ObjectRef{Kind: "Ingress", ObjectName: ing.Name}
}

func (l *exposureLister) addIngresses() {
	hosts := ingressHosts{map[string]map[string]bool{}, map[classHost]nginxServer{}}
	for ing := range l.World.Snapshot.Ingresses() {
		hosts.addCertificates(ing)
		if l.protections.ControllerOf(ing.Class) != manifest.TraefikController && ing.Canary == nil {
			hosts.addNginxServers(ing, l.protections)
		}
	}

	for ing := range l.World.Snapshot.Ingresses() {
		l.addIngress(ing, hosts)
	}
}

func (l *exposureLister) addIngress(ing *model.Ingress, hosts ingressHosts) {
	for _, rule := range ing.Rules {
		e := l.describeIngressHost(ing, rule.Host, hosts)
		for _, path := range rule.Paths {
			l.addIngressPath(e, ing, path, hosts)
		}
	}
	if ing.DefaultBackend == nil {
		return
	}

	// A default backend serves the hosts of its Ingress, or all hosts if there are none. Traefik supports only the latter.
	rules := ing.Rules
	if len(rules) == 0 {
		rules = []model.IngressRule{{}}
	} else if l.protections.ControllerOf(ing.Class) == manifest.TraefikController {
		return
	}
	for _, rule := range rules {
		e := l.describeIngressHost(ing, rule.Host, hosts)
		e.isDefaultBackend = true
		l.addIngressPath(e, ing, model.IngressPath{Path: "/", Type: model.PathPrefix, Backend: *ing.DefaultBackend}, hosts)
	}
}

// describeIngressHost returns what the paths of an Ingress have in common for one host.
func (l *exposureLister) describeIngressHost(ing *model.Ingress, host string, hosts ingressHosts) exposure {
	e := exposure{object: ingressRef(ing), hasOneLabelWildcard: true}
	controller := l.protections.ControllerOf(ing.Class)
	e.host = strings.ToLower(host)
	e.entrance.proxy = "class " + ing.Class
	e.ownsHost = controller != manifest.TraefikController
	e.isCanary = ing.Canary != nil && controller != manifest.TraefikController

	_, domain, _ := strings.Cut(host, ".")
	hasTLS := hosts.hasCertificate(ing.Class, host) || hosts.hasCertificate(ing.Class, "*."+domain) ||
		slices.ContainsFunc(ing.TLS, func(tls model.IngressTLS) bool { return len(tls.Hosts) == 0 })
	for key, value := range l.Set.Annotations(e.object) {
		hasTLS = hasTLS || (!controller.Ignores(key) && annotationEnablesTLS(key, value))
	}
	e.hasTLS = netpol.FromBool(hasTLS)

	switch isRedirectOff := ing.Policy().HTTPSRedirect == model.RedirectNever; {
	case !hasTLS, isRedirectOff && l.protections.NginxAnnotation(e.object, "ssl-redirect") != "":
		e.servesPlainHTTP = netpol.Yes
	case isRedirectOff: // another controller decides
		e.servesPlainHTTP = netpol.Unknown
	}

	// ingress-nginx cannot check requests that it passes through. It does so only with a flag, so the annotations stay
	// recognized.
	e.Protection = l.protections.OfIngress(e.object, controller, hasTLS)
	server := hosts.nginx[classHost{ing.Class, host}]
	if controller != manifest.TraefikController && !server.passesTLSThrough {
		e.Protection = l.evaluateNginxAnnotations(e.Protection, ing)
		e.HasClientCertificate = e.HasClientCertificate || server.verifiesClients
	}
	return e
}

func (l *exposureLister) addIngressPath(e exposure, ing *model.Ingress, path model.IngressPath, hosts ingressHosts) {
	e.setURL(e.host, path.Path)
	e.backends = []model.ServiceName{{Namespace: ing.Name.Namespace, Name: path.Backend.Service}}
	e.pathType = path.Type

	controller := l.protections.ControllerOf(ing.Class)
	if controller == manifest.TraefikController {
		l.addTraefikIngressPath(e)
		return
	}

	// Other controllers have their own switches for regular expressions, so only the path itself shows one.
	usesRegex := hosts.nginx[classHost{ing.Class, e.host}].usesRegex
	if controller == manifest.NginxController {
		e.applyNginxPathType(usesRegex)
	} else if strings.ContainsAny(e.path, `*(^$\[`) || (usesRegex && strings.ContainsAny(e.path, "+?|")) {
		e.setPathRegexp("^(?:%s)")
	}

	e.rank = rankHostAndPath(e.match)
	if e.isDefaultBackend {
		e.rank = precedence{math.MinInt, len(e.host)}
	}
	l.add(e)
}

// applyNginxPathType changes the type of a path to the one that ingress-nginx uses. If one path of a host is a regular
// expression, all of them are, even the exact ones.
func (m *match) applyNginxPathType(hostUsesRegex bool) {
	switch {
	case !hostUsesRegex || m.path == "/":
		if m.pathType == model.PathStringPrefix {
			m.pathType = model.PathPrefix
		}
	case strings.ContainsAny(m.path, `*(^$\[+?|`):
		m.setPathRegexp("^(?:%s)")
	default:
		m.pathType = model.PathStringPrefix
	}
}

func (l *exposureLister) addTraefikIngressPath(e exposure) {
	router := thirdparty.IngressRouter(l.Set.Annotations(e.object), e.host, e.path, e.pathType)
	e.match = convertTerm(router.Match.Parts)
	e.rank = precedence{router.Priority}
	if e.isDefaultBackend {
		e.rank = precedence{math.MinInt}
	}

	for _, e := range atEntryPoints(e, router) {
		l.add(e)
	}
}

// evaluateNginxAnnotations replaces the annotations that p only recognizes with their meaning, where minato knows it.
func (l *exposureLister) evaluateNginxAnnotations(p facts.Protection, ing *model.Ingress) facts.Protection {
	access := ing.Policy().Access
	evaluated := policyProtection(ing.Policy())
	if l.protections.NginxAnnotation(ingressRef(ing), "proxy-body-size") == "" {
		evaluated.Limits.BodySize = facts.MayBeLimited // the controller has a default
	}

	p.Recognized = slices.DeleteFunc(p.Recognized, func(name string) bool {
		switch {
		case strings.Contains(name, "/auth-tls-"):
			return ing.Policy().TLS.HasClientAuth()
		case strings.Contains(name, "/auth-"), strings.HasSuffix(name, "/satisfy"):
			return evaluated.HasLogin
		case strings.HasSuffix(name, "/denylist-source-range"):
			return len(evaluated.Denylist) > 0
		}
		isAllowlist := strings.HasSuffix(name, "whitelist-source-range") || strings.HasSuffix(name, "allowlist-source-range")
		return len(evaluated.Allowlist) > 0 && isAllowlist
	})

	// Without auth-type, minato refuses all requests, but ingress-nginx serves them without a login.
	if evaluated.HasLogin && access.External == nil && l.protections.NginxAnnotation(ingressRef(ing), "auth-type") == "" {
		evaluated.HasLogin = false
		evaluated.SatisfyAny = false
	}
	p.Add(evaluated)
	return p
}
