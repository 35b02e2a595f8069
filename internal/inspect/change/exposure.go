package change

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// exposure is a URL or a Service port that clients outside the cluster can reach.
type exposure struct {
	facts.Protection
	// address is HOST/PATH for a URL, whichever kind of object serves it.
	address    string
	isURL      bool // address can be requested as it is
	object     model.ObjectRef
	backends   []model.ServiceName
	hasTLS     netpol.Tristate
	cluster    *Cluster
	rule       requestRule
	isRedirect bool // takes requests from other rules, but exposes no backend
	isCanary   bool // has the protection of its main Ingress, whatever its own annotations say
}

// exposureLister collects the exposures of one cluster.
type exposureLister struct {
	*Cluster
	protections *manifest.Protections
	exposures   []*exposure
}

func listExposures(cluster *Cluster) []*exposure {
	l := &exposureLister{Cluster: cluster, protections: cluster.Set.Protections()}
	l.addServices()
	l.addIngresses()
	l.addTraefikRoutes()
	for route := range cluster.World.Snapshot.GatewayAPI.Routes.Values() {
		l.addRoute(route)
	}
	return l.exposures
}

func (l *exposureLister) add(e exposure) {
	if !l.has(e.object) {
		return
	}

	if facts.AllowlistCovers(e.Allowlist, "0.0.0.0/0") {
		e.Allowlist = nil
		e.HasLogin = e.HasLogin && !e.SatisfyAny
		e.SatisfyAny = false
	}
	e.cluster = l.Cluster
	l.exposures = append(l.exposures, &e)
}

func (l *exposureLister) addURL(e exposure, host, path string) {
	e.address = cmp.Or(host, "*") + cmp.Or(path, "/")
	e.rule.host = strings.ToLower(host)
	e.rule.path = cmp.Or(path, "/")
	e.isURL = host != "" && !strings.ContainsAny(e.address, `*(^$\`)
	l.add(e)
}

func (l *exposureLister) addServices() {
	for s := range l.World.Snapshot.Services() {
		isExternal := func(f model.Frontend) bool { return f.Kind != model.ClusterIP }
		if s.Type != model.TypeLoadBalancer && s.Type != model.TypeNodePort && !slices.ContainsFunc(s.Frontends, isExternal) {
			continue
		}

		e := exposure{object: explain.ServiceRef(s.Name), hasTLS: netpol.Unknown}
		if s.Type == model.TypeLoadBalancer {
			e.Protection = l.protections.OfObject(e.object, "")
			e.Allowlist = append(e.Allowlist, model.Strings(s.SourceRanges)...)
		}
		for _, port := range s.Ports {
			e.address = formatServicePort(s.Name, port)
			l.add(e)
		}
	}
}

func formatServicePort(name model.ServiceName, port model.Port) string {
	return fmt.Sprintf("%s:%d/%s", name, port.Port, port.Protocol)
}

// tlsAnnotationPattern matches the annotations, as KEY=VALUE, that give an Ingress TLS without spec.tls.
var tlsAnnotationPattern = regexp.MustCompile(`/(router\.tls|force-ssl-redirect|ssl-passthrough)=true$|` +
	`/router\.entrypoints=(websecure|https)$|/(certificate-arn|managed-certificates|pre-shared-cert)=.`)

func (l *exposureLister) addIngresses() {
	// A certificate belongs to the host, so it also serves the paths of other Ingresses.
	// The same holds for ingress-nginx's client certificates, within a class.
	tlsHosts := map[string]bool{}
	verifiedHosts := map[[2]string]bool{}
	for ing := range l.World.Snapshot.Ingresses() {
		tls := ing.Policy().TLS
		isTraefik := l.protections.ControllerOf(ing.Class) == manifest.TraefikController
		if !isTraefik && tls.HasClientAuth() && tls.ClientAuth.Mode == model.ClientAuthRequired {
			for _, rule := range ing.Rules {
				verifiedHosts[[2]string{ing.Class, rule.Host}] = true
			}
		}
		for _, tls := range ing.TLS {
			for _, host := range tls.Hosts {
				tlsHosts[host] = true
			}
		}
	}

	for ing := range l.World.Snapshot.Ingresses() {
		e := exposure{object: model.ObjectRef{Kind: "Ingress", ObjectName: ing.Name}}
		controller := l.protections.ControllerOf(ing.Class)
		protection := l.ingressProtection(e.object, ing, controller)
		e.isCanary = ing.Canary != nil && controller != manifest.TraefikController
		e.rule.entrances = []string{"class " + ing.Class}
		e.rule.ownsHost = controller != manifest.TraefikController

		coversAllHosts := slices.ContainsFunc(ing.TLS, func(tls model.IngressTLS) bool { return len(tls.Hosts) == 0 })
		for key, value := range l.Set.Annotations(e.object) {
			coversAllHosts = coversAllHosts || tlsAnnotationPattern.MatchString(key+"="+value)
		}

		addPath := func(host, path string, pathType model.PathType, backend model.IngressBackend) {
			e.Protection = protection
			e.HasClientCertificate = e.HasClientCertificate || verifiedHosts[[2]string{ing.Class, host}]
			e.rule.pathType = pathType
			if strings.ContainsAny(path, `*(^$\[`) {
				e.rule.pathType = model.PathRegex
			}

			_, domain, _ := strings.Cut(host, ".")
			e.hasTLS = netpol.FromBool(coversAllHosts || tlsHosts[host] || tlsHosts["*."+domain])
			e.backends = []model.ServiceName{{Namespace: ing.Name.Namespace, Name: backend.Service}}
			l.addURL(e, host, path)
		}
		for _, rule := range ing.Rules {
			for _, path := range rule.Paths {
				addPath(rule.Host, path.Path, path.Type, path.Backend)
			}
		}
		if ing.DefaultBackend != nil && len(ing.Rules) == 0 {
			addPath("", "/", model.PathPrefix, *ing.DefaultBackend)
		}
	}
}

// ingressProtection combines the annotations that minato evaluates with those that it only recognizes.
func (l *exposureLister) ingressProtection(
	ref model.ObjectRef, ing *model.Ingress, controller manifest.Controller,
) facts.Protection {
	p := l.protections.OfIngress(ref, controller)
	if controller == manifest.TraefikController {
		return p
	}

	access := ing.Policy().Access
	evaluated := accessProtection(access)
	p.Recognized = slices.DeleteFunc(p.Recognized, func(name string) bool {
		switch {
		case strings.Contains(name, "/auth-tls-"):
			return ing.Policy().TLS.HasClientAuth()
		case strings.Contains(name, "/auth-"), strings.HasSuffix(name, "/satisfy"):
			return evaluated.HasLogin
		}
		isAllowlist := strings.HasSuffix(name, "whitelist-source-range") || strings.HasSuffix(name, "allowlist-source-range")
		return len(evaluated.Allowlist) > 0 && isAllowlist
	})

	// Without auth-type, minato refuses all requests, but ingress-nginx serves them without a login.
	if evaluated.HasLogin && access.External == nil && l.protections.NginxAnnotation(ref, "auth-type") == "" {
		evaluated.HasLogin = false
		evaluated.SatisfyAny = false
	}
	p.Add(evaluated)
	return p
}

func accessProtection(access *model.AccessControl) facts.Protection {
	if access == nil {
		return facts.Protection{}
	}
	hasLogin := access.Basic != nil || access.External != nil
	return facts.Protection{
		Allowlist:  model.Strings(access.Allow),
		HasLogin:   hasLogin,
		SatisfyAny: access.SatisfyAny && hasLogin && len(access.Allow) > 0,
	}
}

// addRoute adds the rules of a Gateway API route, once for each parent.
func (l *exposureLister) addRoute(route *model.Route) {
	filters := l.protections.OfRules(route.Ref)
	for _, parent := range route.Parents {
		if parent.Gateway.Name == "" {
			continue // a route of a service mesh
		}

		gateway, hasTLS, hosts := l.describeParent(parent)
		if len(route.Hostnames) > 0 {
			hosts = route.Hostnames
		}

		for i, rule := range route.Rules {
			e := exposure{object: route.Ref, hasTLS: hasTLS, Protection: l.protections.OfObject(route.Ref, rule.Name)}
			e.isRedirect = len(rule.Backends) == 0 && rule.Problem == ""
			for _, attachment := range parent.Attachments {
				e.rule.entrances = append(e.rule.entrances, parent.Gateway.String()+" "+attachment.Listener.Name)
			}
			if len(parent.Attachments) == 0 {
				e.rule.entrances = []string{parent.Gateway.String()}
			}

			e.Add(gateway)
			e.Add(filters[i])
			e.Add(accessProtection(rule.Policy.Access))
			e.HasLogin = e.HasLogin || rule.Auth != nil
			for _, backend := range rule.Backends {
				e.backends = append(e.backends, backend.Service)
			}

			if len(rule.Matches) == 0 {
				e.address = route.Ref.String()
				l.add(e)
			}
			for _, host := range hosts {
				for _, match := range rule.Matches {
					e.rule.pathType = match.Type
					e.rule.condition = describeCondition(match)
					l.addURL(e, host, match.Path)
				}
			}
		}
	}
}

// describeParent returns the protection and the hosts that a route gets from the listeners of a Gateway.
func (l *exposureLister) describeParent(
	parent model.RouteParent,
) (p facts.Protection, hasTLS netpol.Tristate, hosts []string) {
	gateway, _ := l.World.Snapshot.GatewayAPI.Gateways.Get(parent.Gateway)
	if gateway == nil || l.World.Assumptions[gateway.Ref].Synthesized || len(parent.Attachments) == 0 {
		return facts.Protection{IsIncomplete: len(parent.Attachments) == 0}, netpol.Unknown, []string{""}
	}

	p.Allowlist = model.Strings(gateway.SourceRanges)
	for _, attachment := range parent.Attachments {
		hosts = append(hosts, attachment.Hostname)
		p.Add(l.protections.OfObject(gateway.Ref, attachment.Listener.Name))

		i := slices.IndexFunc(gateway.Listeners, func(a *model.Listener) bool { return a.Ref == attachment.Listener })
		if i < 0 { // a listener of a ListenerSet
			hasTLS = max(hasTLS, netpol.Unknown)
			continue
		}

		listener := gateway.Listeners[i]
		hasTLS = max(hasTLS, netpol.FromBool(listener.Protocol == model.ListenHTTPS || listener.Protocol == model.ListenTLS))
		if listener.ClientValidation != nil && !listener.ClientValidation.Optional {
			p.HasClientCertificate = true
		}
	}
	return p, hasTLS, hosts
}

func (l *exposureLister) addTraefikRoutes() {
	middlewares := map[model.ObjectRef]map[int]facts.Protection{}
	for _, route := range l.World.ThirdParty.Routes {
		if middlewares[route.Ref] == nil {
			middlewares[route.Ref] = l.protections.OfRules(route.Ref)
		}

		// Traefik's chart enables TLS for the whole entry point websecure.
		e := exposure{object: route.Ref, Protection: middlewares[route.Ref][route.Index]}
		e.hasTLS = netpol.FromBool(route.TLS || slices.Equal(route.EntryPoints, []string{"websecure"}))
		e.isRedirect = e.RedirectsToHTTPS && e.hasTLS == netpol.FromBool(false)
		for _, backend := range route.Backends {
			e.backends = append(e.backends, backend.Service)
		}

		e.rule.priority = route.Priority
		e.rule.entrances = route.EntryPoints
		if len(route.EntryPoints) == 0 {
			e.rule.entrances = []string{"web", "websecure"}
		}
		for _, term := range expandMatcher(route.Match) {
			l.addTraefikTerm(e, route, term)
		}
	}
}

// addTraefikTerm adds one alternative of a rule, whose matchers must all match.
func (l *exposureLister) addTraefikTerm(e exposure, route *facts.TraefikRoute, term []facts.TraefikMatcher) {
	var hosts, conditions []string
	paths := []string{"/"}
	e.rule.pathType = model.PathStringPrefix
	for _, m := range term {
		if pathType, isPath := traefikPathTypes[m.Name]; isPath {
			paths = m.Args
			e.rule.pathType = pathType
		} else if m.Name == "host" {
			hosts = m.Args
		} else if m.Name == "clientip" {
			e.Add(facts.Protection{Allowlist: m.Args})
			conditions = append(conditions, m.Name) // without the ranges, which are compared as an allowlist
		} else {
			conditions = append(conditions, fmt.Sprint(m))
		}
	}
	e.rule.condition = strings.Join(difference(conditions, nil), " ")

	if len(hosts) == 0 {
		entryPoints := strings.Join(slices.Sorted(slices.Values(route.EntryPoints)), ",")
		e.address = strings.TrimSpace(route.Rule + model.PrefixIfNotEmpty(" at entry point ", entryPoints))
		l.add(e)
	}
	for _, host := range hosts {
		for _, path := range paths {
			l.addURL(e, host, path)
		}
	}
}

var traefikPathTypes = map[string]model.PathType{
	"path": model.PathExact, "pathprefix": model.PathStringPrefix, "pathregexp": model.PathRegex,
}

// maxTerms limits the alternatives of one Traefik rule, whose number can grow exponentially.
const maxTerms = 1000

// expandMatcher rewrites a Traefik rule as alternatives, each a list of functions or negations that must all match.
func expandMatcher(m facts.TraefikMatcher) (terms [][]facts.TraefikMatcher) {
	switch m.Name {
	case "||":
		for _, part := range m.Parts { // an unreadable rule has none
			terms = append(terms, expandMatcher(part)...)
		}
		return terms
	case "&&":
		right := expandMatcher(m.Parts[1])
		for _, a := range expandMatcher(m.Parts[0]) {
			for _, b := range right[:min(len(right), maxTerms-len(terms))] {
				terms = append(terms, slices.Concat(a, b))
			}
		}
		return terms
	}
	return [][]facts.TraefikMatcher{{m}}
}

// describeCondition returns what a match requires besides the path.
func describeCondition(match model.RouteMatch) string {
	condition := match.Method
	for _, value := range slices.Concat(match.Headers, match.Query) {
		condition += " " + value.Name + "=" + value.Value
	}
	return condition
}
