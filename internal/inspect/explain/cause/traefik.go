package cause

import (
	"cmp"
	"fmt"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/route/table"
	"minato/internal/text/typo"
)

// Traefik finds the routes of Traefik for a request, and says why one does not work.
type Traefik struct{ *Cluster }

// Traefik returns the diagnostics for Traefik's IngressRoutes.
func (c *Cluster) Traefik() Traefik { return Traefik{c} }

// ReadyPods returns the ready pods of Traefik as "namespace/name", as far as they are known.
func (t Traefik) ReadyPods() (names []string) {
	if t.World.Pods == nil || t.VisibleNamespaces != nil {
		return nil
	}
	for _, p := range t.World.Pods.PodsMatching(facts.TraefikSelector) {
		if p.NotReadyReason == "" && !p.IsTerminated() {
			names = append(names, p.Namespace+"/"+p.Name)
		}
	}
	return names
}

// IsAbsent reports whether Traefik is certainly not running. That can be known only in a cluster run by `minato up`.
func (t Traefik) IsAbsent() bool { return t.IsInstance && len(t.ReadyPods()) == 0 }

// UnservedRouteReason returns the message for a Traefik route that no controller serves.
func UnservedRouteReason(route model.ObjectRef) string {
	return fmt.Sprintf("%s has no effect: minato does not serve its kind, and no Traefik runs in this cluster", route)
}

// TraefikCandidate is a Traefik route that may match a request.
type TraefikCandidate struct {
	*facts.TraefikRoute
	Matches       netpol.Tristate
	UnknownReason string // why Matches is unknown, if it is
}

// Candidates returns the routes that may match a URL, in the order in which Traefik tries them. If one IngressRoute has
// the same rule twice, the later one wins.
func (t Traefik) Candidates(u *url.URL) (candidates []TraefikCandidate) {
	req := traefikRequest{host: table.NormalizeHost(u.Host), path: normalizeTraefikPath(u.EscapedPath())}
	for _, r := range slices.Backward(t.ThirdParty.Routes) {
		c := TraefikCandidate{
			TraefikRoute:  r,
			Matches:       req.evaluateMatcher(r.Match),
			UnknownReason: "minato evaluates only Host, Path and PathPrefix",
		}
		// A TCP route never matches a URL for certain, so cap the result at Unknown.
		if r.Ref.Kind != facts.KindIngressRoute {
			c.Matches = min(netpol.Unknown, netpol.FromBool(t.tcpRouteTakesConnection(r, u, req.host)))
			c.UnknownReason = "it may take the connection before HTTP"
		}
		if entry := matchesEntryPoint(r, u); entry < c.Matches {
			c.Matches = entry
			c.UnknownReason = "the ports of its entry points are not known"
		}
		if c.Matches != netpol.No {
			candidates = append(candidates, c)
		}
	}

	// Sort TCP routes before HTTP routes (by kind, descending), and then by priority, descending.
	slices.SortStableFunc(candidates, func(a, b TraefikCandidate) int {
		return cmp.Or(cmp.Compare(b.Ref.Kind, a.Ref.Kind), cmp.Compare(b.Priority, a.Priority))
	})
	return candidates
}

// tcpRouteTakesConnection reports whether a TCP route may take the connection before any HTTP route sees it. A
// catch-all route, HostSNI(`*`), counts only if it certainly listens on the URL's entry point. With TLS, it also loses
// to any route that names the host.
func (t Traefik) tcpRouteTakesConnection(r *facts.TraefikRoute, u *url.URL, host string) bool {
	if slices.Contains(matcherHosts(r.Match), "*") && matchesEntryPoint(r, u) == netpol.Yes {
		return r.TLS == explain.UsesTLS(u) && (!r.TLS || len(t.RoutesByHost(host)) == 0)
	}
	return explain.UsesTLS(u) && MatcherHasHost(r.Match, host)
}

// matchesEntryPoint reports whether route r listens on the entry point that URL u reaches. It assumes the entry points
// of Traefik's Helm chart, where websecure enables TLS for all its routes.
func matchesEntryPoint(r *facts.TraefikRoute, u *url.URL) (result netpol.Tristate) {
	entryPoint, port := "web", "80"
	if explain.UsesTLS(u) {
		entryPoint, port = "websecure", "443"
	} else if r.TLS {
		return netpol.No
	}

	for _, name := range r.EntryPoints {
		if name == entryPoint && cmp.Or(u.Port(), port) == port {
			return netpol.Yes
		}
		// The route may still match: the entry point may be exposed at another port, or be a custom one with an unknown port.
		if name == entryPoint || (name != "web" && name != "websecure") {
			result = netpol.Unknown
		}
	}
	// A route without entry points listens on all of them.
	return max(result, netpol.FromBool(len(r.EntryPoints) == 0))
}

// normalizeTraefikPath decodes and cleans a path as Traefik 3 does. Reserved characters stay escaped.
func normalizeTraefikPath(escaped string) string {
	decoded := percentEscapePattern.ReplaceAllStringFunc(escaped, func(code string) string {
		if c, _ := url.PathUnescape(code); !strings.ContainsAny(c, ":/?#[]@!$&'()*+,;=%") {
			return c
		}
		return code
	})
	clean := path.Clean("/" + decoded)
	if strings.HasSuffix(decoded, "/") && clean != "/" {
		return clean + "/"
	}
	return clean
}

var percentEscapePattern = regexp.MustCompile(`%[0-9a-fA-F]{2}`)

type traefikRequest struct{ host, path string }

// evaluateMatcher evaluates a Traefik rule for the request. Tristate values are ordered, so min is AND and max is OR.
func (r traefikRequest) evaluateMatcher(m facts.TraefikMatcher) netpol.Tristate {
	switch m.Name {
	case "!":
		return netpol.Yes - r.evaluateMatcher(m.Parts[0]) // swaps Yes and No, and keeps Unknown
	case "&&":
		return min(r.evaluateMatcher(m.Parts[0]), r.evaluateMatcher(m.Parts[1]))
	}

	// The matcher is "||", or a function such as Host. It matches if any of its operands or arguments does.
	result := netpol.No
	for _, part := range m.Parts {
		result = max(result, r.evaluateMatcher(part))
	}

	for _, value := range m.Args {
		result = max(result, r.evaluateFunction(m.Name, value))
	}
	return result
}

// evaluateFunction evaluates one matcher function, such as Host, for one argument. A regular expression yields No or
// Unknown, never Yes, because Traefik 2 and 3 interpret it differently.
func (r traefikRequest) evaluateFunction(function, value string) netpol.Tristate {
	switch {
	case traefikTemplatePattern.MatchString(value), value == "*": // a Traefik 2 template such as {id}, or a catch-all
	case function == "host":
		return netpol.FromBool(matchesTraefikHost(value, r.host))
	case function == "path":
		return netpol.FromBool(r.path == value)
	case function == "pathprefix":
		return netpol.FromBool(strings.HasPrefix(r.path, value))
	case function == "hostregexp", function == "pathregexp":
		text := map[string]string{"hostregexp": r.host, "pathregexp": r.path}[function]
		if matched, err := regexp.MatchString(value, text); err == nil && !matched {
			return netpol.No
		}
	}
	return netpol.Unknown
}

var traefikTemplatePattern = regexp.MustCompile(`\{[A-Za-z_]\w*[:}]`)

// matchesTraefikHost reports whether the argument of a Host matcher, which may be a wildcard, covers host.
func matchesTraefikHost(value, host string) bool {
	value = strings.ToLower(strings.TrimSuffix(value, "."))
	_, parent, _ := strings.Cut(host, ".")
	return value == host || value == "*."+parent
}

// matcherHosts returns the hosts in the Host and HostSNI matchers of a rule, except negated ones.
func matcherHosts(m facts.TraefikMatcher) (hosts []string) {
	if m.Name == "host" || m.Name == "hostsni" {
		return m.Args
	}
	for _, part := range m.Parts {
		if m.Name != "!" {
			hosts = append(hosts, matcherHosts(part)...)
		}
	}
	return hosts
}

// MatcherHasHost reports whether a Host or HostSNI matcher of a rule covers host.
func MatcherHasHost(m facts.TraefikMatcher, host string) bool {
	return slices.ContainsFunc(matcherHosts(m), func(value string) bool { return matchesTraefikHost(value, host) })
}

// RoutesByHost returns the routes that name a host.
func (t Traefik) RoutesByHost(host string) []*facts.TraefikRoute {
	return slices.DeleteFunc(slices.Clone(t.ThirdParty.Routes),
		func(r *facts.TraefikRoute) bool { return !MatcherHasHost(r.Match, host) })
}

// SimilarHost returns a route's host that resembles host, or "".
func (t Traefik) SimilarHost(host string) string {
	for _, r := range t.ThirdParty.Routes {
		for _, other := range matcherHosts(r.Match) {
			if typo.IsSimilar(other, host) {
				return other
			}
		}
	}
	return ""
}

// BackendPort returns the Service port that a backend refers to. The port is nil if there is a problem, if the Service
// is an ExternalName, or if the user may not read it.
func (t Traefik) BackendPort(
	r *facts.TraefikRoute, b facts.TraefikBackend,
) (port *model.Port, problem facts.ThirdPartyProblem) {
	s := t.Snapshot.Service(b.Service)
	problem = facts.ThirdPartyProblem{Object: b.Object, Field: b.Field + ".name"}
	switch {
	case s != nil && s.Type == model.TypeExternalName && b.RejectsExternalName:
		problem.IsAdvisory = true
		problem.Finding = model.BackendInvalid.Findingf(
			"Service %s is an ExternalName, which Traefik follows only with allowExternalNameServices", s.Name).
			Fixf("set providers.kubernetesCRD.allowExternalNameServices")
	case !t.IsNamespaceVisible(b.Service.Namespace), s != nil && s.Type == model.TypeExternalName:
		return nil, problem
	case s == nil:
		fix := cmp.Or(t.Ingresses().SimilarBackendAdvice(b.Service, model.Port{Port: b.Port, Name: b.PortName}),
			fmt.Sprintf("create Service %s, or name another one in %s", b.Service, b.Object))
		if namespace := t.FindServiceNamespace(b.Service.Name); namespace != "" {
			fix = fmt.Sprintf("Service %s is in namespace %s: move %s there", b.Service.Name, namespace, b.Object)
		}
		problem.Finding = model.BackendMissing.Finding("there is no Service "+b.Service.String(), fix)
	default:
		for i, p := range s.Ports {
			if p.Port == b.Port || (b.PortName != "" && p.Name == b.PortName) {
				port = &s.Ports[i]
				if p.Protocol == r.Protocol() {
					break
				}
			}
		}

		if port != nil {
			return port, problem
		}

		written := cmp.Or(b.PortName, fmt.Sprint(b.Port))
		problem.Field = b.Field + ".port"
		problem.Finding = model.BackendPortMissing.Findingf("Service %s has no port %s", b.Service, written).
			Fixf("in %s, name a port of the Service, not of its pods: %s", b.Object, explain.FormatPorts(s))
		if explain.ParsePort(b.PortName) != 0 {
			problem.Fix = "remove the quotes, which make a name of the number"
		}
	}

	problem.Cause = explain.ServiceRef(b.Service)
	return nil, problem
}

// Problems returns all reasons why Traefik skips an HTTP route, or a backend of a TCP or UDP route.
func (t Traefik) Problems(r *facts.TraefikRoute) []facts.ThirdPartyProblem {
	problems := slices.Clone(r.Problems)
	for _, b := range r.Backends {
		if _, problem := t.BackendPort(r, b); problem.Text != "" {
			problems = append(problems, problem)
		}
	}
	return problems
}
