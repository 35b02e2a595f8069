package change

import (
	"regexp"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

func (l *exposureLister) addTraefikRoutes() {
	for _, route := range l.World.ThirdParty.Routes {
		e := exposure{object: route.Ref, Protection: route.Protection, rank: precedence{route.Priority}}
		e.entrance.proxy = route.Ref.Kind
		e.hasTLS = netpol.FromBool(route.TLS || route.HasOnlySecureEntryPoint())
		e.allowlistOfFilters = e.Allowlist
		for _, backend := range route.Backends {
			e.backends = append(e.backends, backend.Service)
		}

		for _, term := range expandMatcher(route.Match, false) {
			for _, e := range atEntryPoints(withTraefikTerm(e, route, term), route) {
				l.add(e)
			}
		}
	}
}

// atEntryPoints returns a copy of e for each entry point of a Traefik router.
func atEntryPoints(e exposure, router *facts.TraefikRoute) (copies []exposure) {
	names := router.EntryPoints
	if len(names) == 0 {
		names = []string{"web", facts.SecureEntryPoint}
	}

	for _, name := range names {
		e := e
		e.entrance.port = name
		e.servesPlainHTTP = netpol.No
		switch {
		case !router.TLS && !facts.IsSecureEntryPoint(name):
			// The entry point itself may redirect, which matters only if the same object has TLS at another one.
			e.isRedirect = e.RedirectsToHTTPS
			e.servesPlainHTTP = netpol.Yes
			if e.hasTLS == netpol.Yes {
				e.servesPlainHTTP = netpol.Unknown
			}
		case e.RedirectsToHTTPS && e.hasTLS == netpol.No && len(names) > 1:
			e.mayOnlyRedirect = true
			e.hasTLS = netpol.Unknown
			e.entrance.port += " with TLS"
		default:
			e.usesTLSOption = e.hasTLS == netpol.Yes
			e.entrance.port += " with TLS"
		}
		copies = append(copies, e)
	}
	return copies
}

// dropRedirectRouters removes the routers that are meant only for plain requests. If no other router serves its host,
// such a router also serves HTTPS, because Traefik's chart enables TLS for the whole entry point.
func (l *exposureLister) dropRedirectRouters() {
	isServed := map[string]bool{}
	for _, e := range l.exposures {
		isServed[e.host] = isServed[e.host] || !(e.isRedirect || e.mayOnlyRedirect)
	}

	l.exposures = slices.DeleteFunc(l.exposures, func(e *exposure) bool {
		isCatchAll := e.host == "" || e.hostRegexp != nil
		return e.mayOnlyRedirect && (isServed[e.host] || isCatchAll || len(e.backends) == 0)
	})
}

// resolveTLSOptionConflicts applies the TLSOption "default" to the hosts whose routers disagree about client
// certificates, as Traefik does. The handshake comes before the path, so a host can have only one option.
func (l *exposureLister) resolveTLSOptionConflicts() {
	type server struct {
		entrance entrance
		host     string
	}

	routers := map[server][]*exposure{}
	for _, e := range l.exposures {
		if e.usesTLSOption && e.host != "" && e.path != "" {
			key := server{e.entrance, e.host}
			routers[key] = append(routers[key], e)
		}
	}

	byDefault := l.protections.OfDefaultTLSOption().HasClientCertificate
	for _, all := range routers {
		differs := func(e *exposure) bool { return e.HasClientCertificate != all[0].HasClientCertificate }
		if slices.ContainsFunc(all, differs) {
			for _, e := range all {
				e.HasClientCertificate = byDefault
			}
		}
	}
}

// withTraefikTerm returns e for one alternative of a rule, whose matchers must all match.
func withTraefikTerm(e exposure, route *facts.TraefikRoute, term []facts.TraefikMatcher) exposure {
	e.match = convertTerm(term)
	for _, c := range e.conditions {
		if c.key == clientKey {
			e.Add(facts.Protection{Allowlist: []string{c.value}})
		}
	}

	e.setURL(e.host, e.path)
	if e.host == "" || e.hostRegexp != nil {
		entryPoints := strings.Join(slices.Sorted(slices.Values(route.EntryPoints)), ",")
		e.address = strings.TrimSpace(route.Rule + model.PrefixIfNotEmpty(" at entry point ", entryPoints))
		e.isURL = false
	}
	if route.Ref.Kind != facts.KindIngressRoute {
		e.setAddress(e.address)
	}
	return e
}

func convertTerm(term []facts.TraefikMatcher) match {
	m := match{path: "/", pathType: model.PathStringPrefix}
	for _, part := range term {
		value := strings.Join(part.Args, " ")
		pathType, isPath := traefikPathTypes[part.Name]
		switch {
		case part.Name == "!":
			m.exceptions = append(m.exceptions, convertTerm(part.Parts))
		case (part.Name == "host" || part.Name == "hostheader") && m.host == "":
			m.host = strings.ToLower(value)
		case part.Name == "hostregexp" && m.host == "":
			m.host = "~" + value
			m.hostRegexp, _ = regexp.Compile(value) // without it, the host matches only its own text
		case isPath && m.path == "/" && m.pathType == model.PathStringPrefix:
			m.path = value
			m.pathType = pathType
			if pathType == model.PathRegex {
				m.setPathRegexp("%s")
			}
		case part.Name == "method":
			m.conditions = append(m.conditions, condition{part.Name, strings.ToUpper(value)})
		case len(part.Args) == 2: // a header or a query parameter, with its value
			key := strings.Replace(part.Name, "headers", "header", 1) + " " + strings.ToLower(part.Args[0])
			m.conditions = append(m.conditions, condition{key, part.Args[1]})
		default:
			m.conditions = append(m.conditions, condition{part.Name, value})
		}
	}
	return m
}

var traefikPathTypes = map[string]model.PathType{
	"path": model.PathExact, "pathprefix": model.PathStringPrefix, "pathregexp": model.PathRegex,
}

// maxTerms limits the alternatives of one Traefik rule, whose number can grow exponentially.
const maxTerms = 1000

// expandMatcher rewrites a Traefik rule, or its negation, as alternatives. Each is a list of functions and negated
// functions that must all match.
func expandMatcher(m facts.TraefikMatcher, isNegated bool) (terms [][]facts.TraefikMatcher) {
	// In Traefik 2, several values are alternatives.
	hasAlternatives := len(m.Args) > 1 && !strings.HasPrefix(m.Name, "query") && !strings.HasPrefix(m.Name, "header")
	if hasAlternatives {
		either := facts.TraefikMatcher{Name: "||"}
		for _, value := range m.Args {
			either.Parts = append(either.Parts, facts.TraefikMatcher{Name: m.Name, Args: []string{value}})
		}
		m = either
	}

	switch isOperator := m.Name == "||" || m.Name == "&&"; {
	case m.Name == "!":
		return expandMatcher(m.Parts[0], !isNegated)
	case !isOperator && isNegated:
		return [][]facts.TraefikMatcher{{{Name: "!", Parts: []facts.TraefikMatcher{m}}}}
	case !isOperator:
		return [][]facts.TraefikMatcher{{m}}
	case (m.Name == "||") != isNegated:
		for _, part := range m.Parts { // an unreadable rule has none
			terms = append(terms, expandMatcher(part, isNegated)...)
		}
		return terms
	}

	terms = [][]facts.TraefikMatcher{nil}
	for _, part := range m.Parts {
		left, right := terms, expandMatcher(part, isNegated)
		terms = nil
		for _, a := range left {
			for _, b := range right[:min(len(right), maxTerms-len(terms))] {
				terms = append(terms, slices.Concat(a, b))
			}
		}
	}
	return terms
}
