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
	address  string
	isURL    bool // address can be requested as it is
	object   model.ObjectRef
	backends []model.ServiceName
	hasTLS   netpol.Tristate
	cluster  *Cluster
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

	admitsAll := slices.Contains(e.Allowlist, "0.0.0.0/0")
	if admitsAll {
		e.Allowlist = nil
	}
	e.cluster = l.Cluster
	l.exposures = append(l.exposures, &e)
}

func (l *exposureLister) addURL(e exposure, host, path string) {
	e.address = cmp.Or(host, "*") + cmp.Or(path, "/")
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
	tlsHosts := map[string]bool{}
	for ing := range l.World.Snapshot.Ingresses() {
		for _, tls := range ing.TLS {
			for _, host := range tls.Hosts {
				tlsHosts[host] = true
			}
		}
	}

	for ing := range l.World.Snapshot.Ingresses() {
		e := exposure{object: model.ObjectRef{Kind: "Ingress", ObjectName: ing.Name}}
		e.Protection = l.ingressProtection(e.object, ing)

		coversAllHosts := slices.ContainsFunc(ing.TLS, func(tls model.IngressTLS) bool { return len(tls.Hosts) == 0 })
		for key, value := range l.Set.Annotations(e.object) {
			coversAllHosts = coversAllHosts || tlsAnnotationPattern.MatchString(key+"="+value)
		}

		addPath := func(host, path string, backend model.IngressBackend) {
			_, domain, _ := strings.Cut(host, ".")
			e.hasTLS = netpol.FromBool(coversAllHosts || tlsHosts[host] || tlsHosts["*."+domain])
			e.backends = []model.ServiceName{{Namespace: ing.Name.Namespace, Name: backend.Service}}
			l.addURL(e, host, path)
		}
		for _, rule := range ing.Rules {
			for _, path := range rule.Paths {
				addPath(rule.Host, path.Path, path.Backend)
			}
		}
		if ing.DefaultBackend != nil && len(ing.Rules) == 0 {
			addPath("", "/", *ing.DefaultBackend)
		}
	}
}

// ingressProtection combines the annotations that minato evaluates with those that it only recognizes.
func (l *exposureLister) ingressProtection(ref model.ObjectRef, ing *model.Ingress) facts.Protection {
	evaluated := accessProtection(ing.Policy().Access)
	evaluated.HasLogin = evaluated.HasLogin || ing.Policy().TLS.HasClientAuth()

	p := l.protections.OfObject(ref, "")
	p.Recognized = slices.DeleteFunc(p.Recognized, func(name string) bool {
		isAllowlist := strings.HasSuffix(name, "whitelist-source-range") || strings.HasSuffix(name, "allowlist-source-range")
		return (evaluated.HasLogin && strings.Contains(name, "/auth-")) || (len(evaluated.Allowlist) > 0 && isAllowlist)
	})
	p.Add(evaluated)
	return p
}

func accessProtection(access *model.AccessControl) facts.Protection {
	if access == nil {
		return facts.Protection{}
	}
	return facts.Protection{
		Allowlist: model.Strings(access.Allow),
		HasLogin:  access.Basic != nil || access.External != nil,
	}
}

// addRoute adds the rules of a Gateway API route that forward to a backend, once for each parent.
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
			if len(rule.Backends) == 0 && rule.Problem == "" {
				continue
			}

			e := exposure{object: route.Ref, hasTLS: hasTLS, Protection: l.protections.OfObject(route.Ref, rule.Name)}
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
		p.HasLogin = p.HasLogin || (listener.ClientValidation != nil && !listener.ClientValidation.Optional)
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
		for _, backend := range route.Backends {
			e.backends = append(e.backends, backend.Service)
		}
		e.Allowlist = slices.Concat(e.Allowlist, matcherArguments(route.Match, "clientip"))

		hosts := matcherArguments(route.Match, "host")
		paths := matcherArguments(route.Match, "path", "pathprefix", "pathregexp")
		if len(paths) == 0 {
			paths = []string{"/"}
		}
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
}

// matcherArguments returns the arguments of the named functions in a Traefik rule, except for negated ones.
func matcherArguments(m facts.TraefikMatcher, functions ...string) (arguments []string) {
	if slices.Contains(functions, m.Name) {
		return m.Args
	}
	if m.Name == "!" {
		return nil
	}

	for _, part := range m.Parts {
		arguments = append(arguments, matcherArguments(part, functions...)...)
	}
	return arguments
}
