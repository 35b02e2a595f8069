package change

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/gather/manifest"
	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// exposure is a URL or a Service port that clients outside the cluster can reach at one entrance.
type exposure struct {
	facts.Protection
	// allowlistOfFilters is the allowlist without the ranges that a Traefik rule matches on.
	allowlistOfFilters []string
	hasTLS             netpol.Tristate
	servesPlainHTTP    netpol.Tristate // without a redirect to HTTPS

	// address is HOST/PATH for a URL, whichever kind of object serves it.
	address          string
	isURL            bool // address can be requested as it is
	object           model.ObjectRef
	backends         []model.ServiceName
	cluster          *Cluster
	isRedirect       bool // takes requests from other rules, but exposes no backend
	isCanary         bool // has the protection of its main Ingress, whatever its own annotations say
	isDefaultBackend bool
	// mayOnlyRedirect marks a Traefik router without TLS at the secure entry point, if it redirects to HTTPS.
	mayOnlyRedirect bool
	usesTLSOption   bool // Traefik terminates TLS for it

	match
	entrance            entrance
	rank                precedence
	ownsHost            bool // requests for the host never fall back to a wildcard
	hasOneLabelWildcard bool // *.test does not cover a.b.test

	// newRuleTable sets these. Rules with the same signature differ at most in their objects.
	matchKey, signature string
}

func (e *exposure) setURL(host, path string) {
	e.address = cmp.Or(host, "*") + cmp.Or(path, "/")
	e.host = host
	e.path = cmp.Or(path, "/")
	e.isURL = host != "" && !strings.ContainsAny(e.address, `*(^$\`)
}

// setAddress is for an exposure without URLs, which competes only with those of the same address.
func (e *exposure) setAddress(address string) {
	e.address = address
	e.match = match{host: address, pathType: model.PathExact}
	e.isURL = false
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
	l.dropRedirectRouters()
	l.resolveTLSOptionConflicts()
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
			e.setAddress(formatServicePort(s.Name, port))
			l.add(e)
		}
	}
}

func formatServicePort(name model.ServiceName, port model.Port) string {
	return fmt.Sprintf("%s:%d/%s", name, port.Port, port.Protocol)
}

// rankHostAndPath prefers the more specific host, then an exact path, and then the longer path.
func rankHostAndPath(m match) precedence {
	r := precedence{len(m.host), 0, len(m.path)}
	if strings.HasPrefix(m.host, "*") {
		r[0]-- // *.test is as long as a.test
	}

	switch m.pathType {
	case model.PathExact:
		r[1] = 1
	case model.PathPrefix:
		r[2] = max(1, len(strings.TrimSuffix(m.path, "/")))
	}
	return r
}

// policyProtection returns the access control and the limits of an Ingress or a rule.
func policyProtection(policy *model.RoutePolicy) (p facts.Protection) {
	p.Limits.BodySize = facts.LimitedIf(policy.MaxBody > 0)
	if limits := policy.Limits; limits != nil {
		p.Limits.Rate = facts.LimitedIf(limits.PerSecond > 0 || limits.PerMinute > 0)
		p.Limits.Connections = facts.LimitedIf(limits.Connections > 0)
	}

	if access := policy.Access; access != nil {
		p.Allowlist = model.Strings(access.Allow)
		p.Denylist = model.Strings(access.Deny)

		// The ExternalAuth filter of a route is no alternative to the other checks, so addRouteRule adds it.
		p.HasLogin = access.Basic != nil || (access.External != nil && access.External.Filter == nil)
		loginIsEnough := access.SatisfyAny && p.HasLogin
		p.SatisfyAny = loginIsEnough && len(access.Allow) > 0
		if loginIsEnough && len(access.Allow) == 0 {
			p.Denylist = nil // all clients must log in, which overrides the denylist
		}
	}
	return p
}

// addRoute adds the rules of a Gateway API route, once for each listener.
func (l *exposureLister) addRoute(route *model.Route) {
	filters := l.protections.OfFilters(route)
	for _, parent := range route.Parents {
		if parent.Gateway.Name == "" {
			continue // a route of a service mesh
		}

		for _, listener := range l.describeListeners(parent) {
			for i, rule := range route.Rules {
				e := listener
				e.object = route.Ref
				e.Add(filters[i])
				l.addRouteRule(e, route, rule)
			}
		}
	}
}

// addRouteRule adds a rule of a route. e describes its listener.
func (l *exposureLister) addRouteRule(e exposure, route *model.Route, rule model.RouteRule) {
	isClosed := rule.Problem != "" && rule.HasProtectionFilter()
	e.isRedirect = isClosed || (len(rule.Backends) == 0 && rule.Problem == "")
	e.Add(l.protections.OfObject(route.Ref, rule.Name))

	// ExternalAuth on the rule or its listener applies to all clients, so the allowlist alone is no longer enough.
	e.HasLogin = e.HasLogin || rule.Auth != nil
	protection := policyProtection(rule.Policy)
	if e.HasLogin && protection.SatisfyAny {
		protection.SatisfyAny = false
		protection.Allowlist = nil // a password can replace it
	}
	e.Add(protection)

	for _, backend := range rule.Backends {
		e.backends = append(e.backends, backend.Service)
	}

	if len(rule.Matches) == 0 {
		e.setAddress(route.Ref.String())
		l.add(e)
		return
	}

	listenerHost := e.host
	hosts := model.Attachment{Hostname: listenerHost}.Hostnames(route.Hostnames)
	if len(route.Hostnames) == 0 {
		hosts = []string{listenerHost}
	}
	for _, host := range hosts {
		if model.HostnameCovers(host, listenerHost) {
			host = listenerHost
		}

		for _, m := range rule.Matches {
			e.match = convertRouteMatch(m)
			e.setURL(host, m.Path)
			e.rank = rankHostAndPath(e.match)
			copy(e.rank[3:], []int{min(len(m.Method), 1), len(m.Headers), len(m.Query)})
			l.add(e)
		}
	}
}

func convertRouteMatch(m model.RouteMatch) match {
	converted := match{path: m.Path, pathType: m.Type}
	if m.Type == model.PathRegex {
		converted.setPathRegexp("^(?:%s)$")
	}

	if m.Method != "" {
		converted.conditions = []condition{{"method", m.Method}}
	}
	addValues := func(kind string, values []model.ValueMatch) {
		for _, v := range values {
			key := kind + " " + v.Name
			if v.Regexp != nil { // may hold together with a plain value
				key = kind + "regexp " + v.Name
			}
			converted.conditions = append(converted.conditions, condition{key, v.Value})
		}
	}
	addValues("header", m.Headers)
	addValues("query", m.Query)
	return converted
}

// describeListeners returns the entrance, the host and the protection that a route gets from each of its listeners.
func (l *exposureLister) describeListeners(parent model.RouteParent) (listeners []exposure) {
	unknown := exposure{hasTLS: netpol.Unknown, entrance: entrance{proxy: "Gateway " + parent.Gateway.String()}}
	gateway, _ := l.World.Snapshot.GatewayAPI.Gateways.Get(parent.Gateway)
	if gateway == nil || l.World.Assumptions[gateway.Ref].Synthesized || len(parent.Attachments) == 0 {
		unknown.IsIncomplete = len(parent.Attachments) == 0
		return []exposure{unknown}
	}

	for _, attachment := range parent.Attachments {
		e := unknown
		e.host = attachment.Hostname
		e.entrance.port = attachment.Listener.Name
		e.Allowlist = model.Strings(gateway.SourceRanges)
		e.Add(l.protections.OfObject(gateway.Ref, attachment.Listener.Name))

		hasLogin := func(a *model.Listener) bool { return a.Ref == attachment.Listener && len(a.Auth) > 0 }
		e.Add(facts.Protection{HasLogin: slices.ContainsFunc(gateway.AllListeners(), hasLogin)})

		// The Gateway lacks the listeners of a ListenerSet.
		i := slices.IndexFunc(gateway.Listeners, func(a *model.Listener) bool { return a.Ref == attachment.Listener })
		if i >= 0 {
			listener := gateway.Listeners[i]
			e.entrance.port = fmt.Sprint(listener.Port)
			e.hasTLS = netpol.FromBool(listener.Protocol == model.ListenHTTPS || listener.Protocol == model.ListenTLS)
			e.servesPlainHTTP = netpol.FromBool(listener.Protocol == model.ListenHTTP)
			e.HasClientCertificate = listener.ClientValidation != nil && !listener.ClientValidation.Optional
		}
		listeners = append(listeners, e)
	}
	return listeners
}
