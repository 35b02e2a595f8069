package route

import (
	"cmp"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// GatewayExplanation is where a listener sends a request or a connection, and why nowhere else.
type GatewayExplanation struct {
	Rule       *GatewayRule   // nil: Failure says why there is none
	Failure    string         // why no backend gets it
	Status     int            // of that error, for a request without a Rule
	Location   string         // of a redirect
	Path       string         // that the backends get, if the rule changes it
	Shares     []BackendShare // of the backends that have weight
	Rules      []*table.Rule  // all that the listener has for the host
	OtherRules []string       // the other rules for the host, and why they do not apply
}

// BackendShare is the part of a rule's requests that one backend gets.
type BackendShare struct {
	model.RouteBackend
	Fraction float64
	Pool     *Pool // nil if the backend has a Problem
}

// ExplainGateway follows a GET request through a valid listener, with the same look-up as the proxy. A listener for
// TLS needs only the host of the URL, and one for TCP or UDP nothing. With grpc, the request has the content type of
// gRPC.
func (p *Plan) ExplainGateway(g *model.Gateway, l *model.Listener, u *url.URL, grpc bool) (e GatewayExplanation) {
	host := table.NormalizeHost(u.Host)
	rules := slices.DeleteFunc(p.listenerRules(g, l), func(r GatewayRule) bool { return !model.HostnameCovers(r.Host, host) })
	for _, r := range rules {
		e.Rules = append(e.Rules, r.Rule)
	}

	if l.Protocol == model.ListenHTTP || l.Protocol == model.ListenHTTPS {
		p.explainRequest(&e, g, l, u, grpc, rules)
	} else {
		e.explainConnection(rules)
	}

	if e.Rule == nil || e.Location != "" {
		return e
	}

	spec := e.Rule.Spec
	for _, b := range spec.Backends {
		share := BackendShare{RouteBackend: b, Fraction: BackendFraction(spec, b)}
		if b.Problem == nil {
			share.Pool = p.planBackendPool(b, l.Protocol.Transport())
		}
		if b.Weight > 0 {
			e.Shares = append(e.Shares, share)
		} else {
			e.OtherRules = append(e.OtherRules, fmt.Sprintf("backend %s: its weight is 0", BackendName(b)))
		}
	}

	e.Failure = cmp.Or(spec.Problem, p.AuthFailure(spec))
	if e.Failure != "" {
		e.Shares = nil
	} else if len(e.Shares) == 0 {
		e.Failure = "the rule has no backend with a weight"
	}
	return e
}

// AuthFailure says so if the server of a rule's ExternalAuth has no ready endpoint; empty otherwise.
func (p *Plan) AuthFailure(r *model.RouteRule) string {
	if r.Auth == nil || p.planBackendPool(*r.Auth, model.TCP).Ready() {
		return ""
	}
	return "the server of ExternalAuth, " + BackendName(*r.Auth) + ", has no ready endpoint"
}

// explainConnection takes the rule for a connection.
func (e *GatewayExplanation) explainConnection(rules []GatewayRule) {
	if len(rules) == 0 {
		e.Failure = "no route takes the connection"
		return
	}

	e.Rule = &rules[0]
	for _, r := range rules[1:] {
		if r.Rule == e.Rule.Rule {
			continue
		}
		why := "an older route comes first"
		if r.Host != e.Rule.Host {
			why = "a more specific hostname comes first"
		}
		e.OtherRules = append(e.OtherRules, fmt.Sprintf("%s: %s", r, why))
	}
}

func (p *Plan) explainRequest(e *GatewayExplanation, g *model.Gateway, l *model.Listener, u *url.URL,
	grpc bool, rules []GatewayRule) {
	host := table.NormalizeHost(u.Host)
	path, err := table.ParsePath(u.EscapedPath())
	if err != nil {
		e.Status, e.Failure = 400, fmt.Sprintf("proxy and backend could read path %s differently", u.EscapedPath())
		return
	}

	value := func(name string) string {
		if argument, ok := strings.CutPrefix(name, "arg_"); ok {
			return u.Query().Get(argument)
		}
		if grpc && name == table.HeaderCondition("content-type", "").Variable {
			return "application/grpc"
		}
		return table.DefaultVariables(name)
	}

	port := p.GatewayPort(g.Ref.ObjectName, l.Port) // the plan's own table lacks it while it has no target port
	request := table.Request{SNI: host, Host: host, Path: path}
	found := port.Lookup(request, value).Rule
	switch i := slices.IndexFunc(rules, func(r GatewayRule) bool { return r.Rule == found }); {
	case i >= 0:
		e.Rule = &rules[i]
		e.applyFilters(l, u, path)
	case found != nil: // the look-up has put a refusal in its place
		e.Status = 400
		e.Failure = "the path is ambiguous"
	case len(rules) == 0:
		e.Status, e.Failure = 404, fmt.Sprintf("listener %s has no route for host %s", l.Ref.Name, host)
	default:
		e.Status, e.Failure = 404, fmt.Sprintf("no rule for host %s matches GET %s", host, u.RequestURI())
	}

	listed := map[*table.Rule]bool{found: true} // several hostnames of a route may match
	for _, r := range rules {
		// A match for all methods of gRPC is compiled into two rules.
		twin := e.Rule != nil && r.Source.Kind == model.KindGRPCRoute && r.Spec == e.Rule.Spec && len(r.Spec.Matches) == 1
		if !listed[r.Rule] && !twin {
			listed[r.Rule] = true
			e.OtherRules = append(e.OtherRules, fmt.Sprintf("%s: %s", r, explainUnusedRoute(r, e.Rule, path.Normalized, value)))
		}
	}
}

// applyFilters computes the address of a redirect, or the path for the backends.
func (e *GatewayExplanation) applyFilters(l *model.Listener, u *url.URL, path table.Path) {
	policy := e.Rule.Spec.Policy
	if policy.PathModifier != nil {
		e.Path = e.Rule.ApplyPathChange(path, policy.PathModifier)
	}
	r := policy.Redirect
	if r == nil || e.Rule.Spec.Problem != "" {
		return
	}
	scheme := strings.ToLower(string(l.Protocol))
	e.Location = e.Rule.RedirectURL(r, scheme, table.NormalizeHost(u.Host), fmt.Sprint(l.Port), path)
	if u.RawQuery != "" {
		e.Location += "?" + u.RawQuery
	}
}

// explainUnusedRoute says why a rule of a route does not get a request. used may be nil.
func explainUnusedRoute(r GatewayRule, used *GatewayRule, path string, value table.Variables) string {
	switch matches := r.MatchesPath(path); {
	case !matches && r.Type == model.PathExact:
		return "not the whole path"
	case !matches && r.Type == model.PathRegex:
		return "the expression does not match the path"
	case !matches:
		return "the path does not begin with these elements"
	case !r.Matches(path, value):
		return "only for requests with these values"
	case used == nil:
		return "the request is refused"
	case used.Host != r.Host:
		return "a more specific hostname comes first"
	case used.Source.Kind != r.Source.Kind && used.Source.Kind == model.KindGRPCRoute:
		return "a GRPCRoute comes first"
	case used.Type != r.Type:
		return fmt.Sprintf("a path of type %s comes first", used.Type)
	case len(used.Path) != len(r.Path):
		return "a longer path matches"
	case used.Rank != r.Rank:
		return "a rule with more specific conditions matches"
	case used.Source != r.Source:
		return "the older route, or the first by name, comes first"
	}
	return "an earlier match of the route comes first"
}

// planBackendPool returns the endpoints of a valid backend. The table has no pools for the kernel's ports, and none for UDP.
func (p *Plan) planBackendPool(b model.RouteBackend, protocol model.Protocol) *Pool {
	name := table.PoolName{Service: b.Service, Port: b.Port, Upstream: b.Upstream}
	s := p.snapshot.Service(b.Service)
	if protocol == model.TCP || s == nil {
		return planPool(name, p.snapshot).withoutProxies(p.nodeAddrs)
	}

	pool := &Pool{Name: name}
	for _, port := range s.Ports {
		for _, a := range addrPerFamily(s) {
			if port.Port == b.Port && port.Protocol == protocol && len(pool.Backends) == 0 {
				f := model.Frontend{
					Addr:     netip.AddrPortFrom(a, b.Port),
					Protocol: protocol,
					Kind:     model.LoadBalancer,
					PortName: port.Name,
				}
				sel := model.Select(s, f, &model.Node{}, model.Inside)
				pool.Backends = sel.Backends
				pool.Excluded = sel.Excluded
				pool.Verdict = sel.Verdict
			}
		}
	}
	return pool
}
