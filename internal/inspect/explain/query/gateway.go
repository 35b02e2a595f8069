package query

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/text/redact"
)

// gatewayKinds are the kinds of the Gateway API that a destination may name.
var gatewayKinds = []string{model.KindGateway, model.KindHTTPRoute, model.KindGRPCRoute, model.KindTLSRoute,
	model.KindTCPRoute, model.KindUDPRoute}

// placeholderHost is a placeholder host name for a Gateway whose routes match every host.
const placeholderHost = "any.invalid"

// parseGatewayDestination parses gateway/NAME, gateway/NAME:PORT, gateway/NAME=URL, or a route such as httproute/NAME.
// A route may end in :INDEX to select one rule.
func (ps parser) parseGatewayDestination(q explain.Query, kind, rest string) (dest explain.Destination, err error) {
	if kind == model.KindGateway {
		return ps.gatewayDestination(q, rest, nil)
	}

	diagnostics := ps.Conditions()
	name, index, hasIndex := strings.Cut(rest, ":")
	ref := model.ObjectRef{Kind: kind, ObjectName: parseObjectName(name, q.Namespace)}
	r := diagnostics.API.Route(ref)
	if r == nil {
		return dest, ps.notFoundError(kind, ref.ObjectName, "there is no %s%s", ref,
			ps.notFoundSuffix("`kubectl get %ss -A` lists all of them", strings.ToLower(kind)))
	}

	// Turn the route into an example of the form gateway/NAME=URL, and parse that instead.
	example := ps.exampleDestinationForRoute(r)
	if hasIndex {
		rule, err := strconv.Atoi(index)
		if err != nil || rule < 0 || rule >= len(r.Rules) {
			return dest, explain.InvalidQueryf("%s has no rule %q; give an index of spec.rules, starting at 0", ref, index)
		}
		example = exampleDestinationForRule(ps.Snapshot, r, rule)
	}
	if strings.HasPrefix(example, "gateway/") {
		_, target := splitKind(example)
		return ps.gatewayDestination(q, target, r)
	}

	// The route is attached to no listener. If its Gateway belongs to another controller, say so.
	for _, p := range r.Parents {
		if g := diagnostics.API.Gateway(p.Gateway); g != nil && !g.Served && g.Controller != "" {
			return dest, explain.InvalidQueryf("%s names %s, and %s", ref, g.Ref, cause.UnmanagedGatewayAdvice(g))
		}
	}
	return explain.Destination{Namespace: q.Namespace, Protocol: model.TCP, Route: r}, nil
}

// gatewayDestination parses target, which names a Gateway as NAME, NAME:PORT or NAME=URL. r is the route that the user
// asked about, or nil.
func (ps parser) gatewayDestination(
	q explain.Query, target string, r *model.Route,
) (dest explain.Destination, err error) {
	name, to, hasURL := strings.Cut(target, "=")
	name, port, _ := strings.Cut(name, ":")
	n := parseObjectName(name, q.Namespace)

	diagnostics := ps.Conditions()
	g := diagnostics.API.Gateway(n)
	switch {
	case g == nil:
		return dest, ps.notFoundError(model.KindGateway, n, "there is no Gateway %s%s", n,
			ps.notFoundSuffix("`kubectl get gateways -A` lists all Gateways"))
	case !g.Served:
		why, _ := diagnostics.DiagnoseMissingClass(g)
		return dest, explain.InvalidQueryf("minato does not serve %s: %s", g.Ref,
			cmp.Or(why, cause.UnmanagedGatewayAdvice(g)))
	case hasURL && (port != "" || !strings.Contains(to, "://")):
		return dest, explain.InvalidQueryf("cannot read the destination %q: write gateway/NAME:PORT or gateway/NAME=URL",
			q.To)
	case !hasURL:
		// Build a URL for the first listener that matches the port and protocol. If none does, use a placeholder host.
		i := slices.IndexFunc(g.AllListeners(), func(l *model.Listener) bool {
			portMatches := port == "" || port == l.Ref.Name || explain.ParsePort(port) == l.Port
			return portMatches && (q.Protocol == "" || strings.EqualFold(q.Protocol, l.Protocol.Transport().String()))
		})
		to = placeholderHost + ":" + cmp.Or(port, "80")
		if i >= 0 {
			to = ps.exampleURLForListener(g, g.AllListeners()[i])
		} else if port != "" && explain.ParsePort(port) == 0 {
			return dest, explain.InvalidQueryf("%s has no listener named %q: it has %s", g.Ref, port, cause.FormatListeners(g))
		}
	}

	q.To = to
	dest, err = ps.parseDestination(q)
	dest.Gateway = g
	dest.Route = r
	if dest.Name == placeholderHost {
		dest.Name = ""
	}
	return dest, err
}

// ExampleDestination returns a destination that matches a rule of a route, and that is safe to display. If the URL
// would contain a credential, it returns a reference to the rule instead.
func ExampleDestination(s *model.Snapshot, r *model.Route, rule int) string {
	example := exampleDestinationForRule(s, r, rule)
	if redact.URL(example) != example {
		return fmt.Sprintf("%s/%s:%d", strings.ToLower(r.Ref.Kind), r.Ref.ObjectName, rule)
	}
	return example
}

// exampleDestinationForRule returns a destination of the form gateway/NAME=URL that matches a rule. If the route is
// attached to no listener, it returns a reference to the route.
func exampleDestinationForRule(s *model.Snapshot, r *model.Route, rule int) string {
	for _, p := range r.Parents {
		g := s.GatewayAPI.Gateway(p.Gateway)
		if g == nil || len(p.Attachments) == 0 {
			continue
		}

		// Use a listener that the route is attached to, preferably a valid one.
		attached := slices.DeleteFunc(slices.Clone(g.AllListeners()),
			func(l *model.Listener) bool { return !route.IsAttached(r, l.Ref) })
		slices.SortStableFunc(attached, func(a, b *model.Listener) int { return model.CompareBool(b.Valid, a.Valid) })
		return fmt.Sprintf("gateway/%s=%s", p.Gateway, exampleURL(attached[0], r.Hostnames, examplePath(r, rule)))
	}
	return strings.ToLower(r.Ref.Kind) + "/" + r.Ref.ObjectName.String()
}

// exampleURLForListener returns a URL for the first route of a listener, if it has one.
func (ps parser) exampleURLForListener(g *model.Gateway, l *model.Listener) string {
	for _, r := range ps.Gateways().ChildRoutes(g.Ref.ObjectName) {
		if route.IsAttached(r, l.Ref) {
			return exampleURL(l, r.Hostnames, examplePath(r, 0))
		}
	}
	return exampleURL(l, nil, "/")
}

// examplePath returns a path and query that satisfy the first match of a rule. For a regular expression, it uses the
// literal prefix.
func examplePath(r *model.Route, rule int) string {
	if rule >= len(r.Rules) || len(r.Rules[rule].Matches) == 0 {
		return "/"
	}

	m := r.Rules[rule].Matches[0]
	query := url.Values{}
	if m.Regexp != nil {
		m.Path = literalPrefix(m.Path)
	}
	for _, argument := range m.Query {
		query.Set(argument.Name, argument.Value)
	}
	return "/" + strings.TrimPrefix(m.Path, "/") + model.PrefixIfNotEmpty("?", query.Encode())
}

// exampleURL returns a URL for a listener and the hostnames of a route.
func exampleURL(l *model.Listener, hostnames []string, path string) string {
	host := l.Hostname
	if i := slices.IndexFunc(hostnames, func(h string) bool { return model.HostnameCovers(host, h) }); i >= 0 {
		host = hostnames[i]
	}
	host = cmp.Or(strings.Replace(host, "*", "any", 1), placeholderHost)

	switch scheme := strings.ToLower(string(l.Protocol)); {
	case scheme == "http" && l.Port == 80, scheme == "https" && l.Port == 443:
		return scheme + "://" + host + path
	case scheme == "http" || scheme == "https":
		return fmt.Sprintf("%s://%s:%d%s", scheme, host, l.Port, path)
	}
	return fmt.Sprintf("%s://%s:%d", l.Protocol.Transport(), host, l.Port)
}

// exampleDestinationForRoute returns a destination that leads to route r. It prefers a listener that forwards all its
// connections to r, and otherwise builds a URL for r's first rule.
func (ps parser) exampleDestinationForRoute(r *model.Route) string {
	for _, p := range r.Parents {
		g := ps.Snapshot.GatewayAPI.Gateway(p.Gateway)
		if g == nil {
			continue
		}
		for _, l := range g.AllListeners() {
			if g.ForwardingRoute(l) == r.Ref {
				return fmt.Sprintf("gateway/%s=%s", p.Gateway, exampleURL(l, nil, ""))
			}
		}
	}
	return exampleDestinationForRule(ps.Snapshot, r, 0)
}
