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

// GatewayExplanation describes where a listener routes a request or a connection, and why other rules do not apply.
type GatewayExplanation struct {
	Rule       *GatewayRule   // nil if no rule applies; Failure then explains why
	Guards     []*table.Rule  // other rules whose checks the request must pass
	Failure    string         // why no backend receives the traffic
	Status     int            // the HTTP status of the error response, if Rule is nil
	Location   string         // the target of a redirect
	Path       string         // the path that the backends receive, if the rule rewrites it
	Shares     []BackendShare // the backends with a non-zero weight
	Rules      []*table.Rule  // all rules that the listener has for the host
	OtherRules []string       // the other rules for the host, each with the reason why it does not apply
}

// BackendShare is the fraction of a rule's requests that one backend receives.
type BackendShare struct {
	model.RouteBackend
	Fraction float64
	Pool     *Pool // nil if the backend has a Problem
}

// ExplainGateway traces a GET request through a valid listener, with the same lookup that the proxy uses. A TLS
// listener needs only the host of u, and a TCP or UDP listener ignores it. If grpc is set, the request has the gRPC
// content type.
func (p *Plan) ExplainGateway(gw *model.Gateway, listener *model.Listener, u *url.URL, grpc bool) GatewayExplanation {
	var e GatewayExplanation
	host := table.NormalizeHost(u.Host)
	rules := p.listenerRules(gw, listener)
	rules = slices.DeleteFunc(rules, func(r GatewayRule) bool { return !model.HostnameCovers(r.Host, host) })
	for _, rule := range rules {
		e.Rules = append(e.Rules, rule.Rule)
	}

	if listener.Protocol == model.ListenHTTP || listener.Protocol == model.ListenHTTPS {
		// Use GatewayPort, because p.Port finds only ports that already have a target port.
		port := p.GatewayPort(gw.Ref.ObjectName, listener.Port)
		e.explainRequest(port, listener, u, gatewayVariables(u, grpc), rules)
	} else {
		e.explainConnection(rules)
	}

	if e.Rule != nil && e.Location == "" {
		p.explainBackends(&e, listener)
	}
	return e
}

// explainBackends sets the shares of the backends of e.Rule, or the reason why none of them receives traffic.
func (p *Plan) explainBackends(e *GatewayExplanation, listener *model.Listener) {
	spec := e.Rule.Spec
	for _, backend := range spec.Backends {
		share := BackendShare{RouteBackend: backend, Fraction: BackendFraction(spec, backend)}
		if backend.Problem == nil {
			share.Pool = p.planBackendPool(backend, listener.Protocol.Transport())
		}
		if backend.Weight > 0 {
			e.Shares = append(e.Shares, share)
		} else {
			e.OtherRules = append(e.OtherRules, fmt.Sprintf("backend %s: its weight is 0", BackendName(backend)))
		}
	}

	e.Failure = cmp.Or(spec.Problem, p.AuthFailure(spec))
	if e.Failure != "" {
		e.Shares = nil
	} else if len(e.Shares) == 0 {
		e.Failure = "the rule has no backend with a weight"
	}
}

// AuthFailure returns a message if the ExternalAuth server of a rule has no ready endpoint, and "" otherwise.
func (p *Plan) AuthFailure(rule *model.RouteRule) string {
	if rule.Auth == nil || p.planBackendPool(*rule.Auth, model.TCP).Ready() {
		return ""
	}
	return "the server of ExternalAuth, " + BackendName(*rule.Auth) + ", has no ready endpoint"
}

// explainConnection picks the rule for a TLS, TCP or UDP connection, which is always the first one in rules.
func (e *GatewayExplanation) explainConnection(rules []GatewayRule) {
	if len(rules) == 0 {
		e.Failure = "no route takes the connection"
		return
	}

	e.Rule = &rules[0]
	for _, rule := range rules[1:] {
		if rule.Rule == e.Rule.Rule { // the same rule, listed for another hostname of its route
			continue
		}
		reason := "an older route comes first"
		if rule.Host != e.Rule.Host {
			reason = "a more specific hostname comes first"
		}
		e.OtherRules = append(e.OtherRules, fmt.Sprintf("%s: %s", rule, reason))
	}
}

// gatewayVariables returns the variables of a GET request for u. Its only header is the gRPC content type, if grpc is
// set.
func gatewayVariables(u *url.URL, grpc bool) table.Variables {
	return func(name string) string {
		if param, ok := strings.CutPrefix(name, "arg_"); ok {
			return u.Query().Get(param)
		}
		if grpc && name == table.HeaderCondition("content-type", "").Variable {
			return "application/grpc"
		}
		return table.DefaultVariables(name)
	}
}

// explainRequest looks up an HTTP request, and explains why each of the other rules for its host does not apply.
func (e *GatewayExplanation) explainRequest(
	port *table.Port, listener *model.Listener, u *url.URL, vars table.Variables, rules []GatewayRule,
) {
	host := table.NormalizeHost(u.Host)
	path, err := table.ParsePath(u.EscapedPath())
	if err != nil {
		e.Status = 400
		e.Failure = fmt.Sprintf("proxy and backend could read path %s differently", u.EscapedPath())
		return
	}

	result := port.Lookup(table.Request{SNI: host, Host: host, Path: path}, vars)
	matched := result.Rule
	e.Guards = result.Guards
	i := slices.IndexFunc(rules, func(r GatewayRule) bool { return r.Rule == matched })
	switch {
	case i >= 0:
		e.Rule = &rules[i]
		e.applyFilters(listener, u, path)
	case matched.IsTooCostly():
		e.Status = 414
		e.Failure = "the request is too long for the regular expressions of its host"
	case matched != nil: // Lookup returned a rule that rejects the ambiguous path
		e.Status = 400
		e.Failure = "the path is ambiguous"
	case len(rules) == 0:
		e.Status = 404
		e.Failure = fmt.Sprintf("listener %s has no route for host %s", listener.Ref.Name, host)
	default:
		e.Status = 404
		e.Failure = fmt.Sprintf("no rule for host %s matches GET %s", host, u.RequestURI())
	}

	listed := map[*table.Rule]bool{matched: true} // a rule appears once for each matching hostname of its route
	for _, rule := range rules {
		if listed[rule.Rule] || isSameGRPCMatch(rule, e.Rule) {
			continue
		}
		listed[rule.Rule] = true
		reason := explainUnusedRoute(rule, e.Rule, path.Normalized, vars)
		e.OtherRules = append(e.OtherRules, fmt.Sprintf("%s: %s", rule, reason))
	}
}

// isSameGRPCMatch reports whether rule and used come from the same GRPCRoute match. A match for all methods is compiled
// into two rules, which should be listed only once. used may be nil.
func isSameGRPCMatch(rule GatewayRule, used *GatewayRule) bool {
	return used != nil && rule.Source.Kind == model.KindGRPCRoute && rule.Spec == used.Spec && len(rule.Spec.Matches) == 1
}

// applyFilters computes the rewritten path and the redirect target of e.Rule.
func (e *GatewayExplanation) applyFilters(listener *model.Listener, u *url.URL, path table.Path) {
	policy := e.Rule.Spec.Policy
	if policy.PathModifier != nil {
		e.Path = e.Rule.ApplyPathChange(path, policy.PathModifier)
	}
	if policy.Redirect == nil || e.Rule.Spec.Problem != "" {
		return
	}

	scheme := strings.ToLower(string(listener.Protocol))
	host := table.NormalizeHost(u.Host)
	e.Location = e.Rule.RedirectURL(policy.Redirect, scheme, host, fmt.Sprint(listener.Port), path)
	if u.RawQuery != "" {
		e.Location += "?" + u.RawQuery
	}
}

// explainUnusedRoute returns why a rule of a route does not get a request. used is the rule that does, and may be nil.
func explainUnusedRoute(rule GatewayRule, used *GatewayRule, path string, vars table.Variables) string {
	if !rule.MatchesPath(path) {
		switch rule.Type {
		case model.PathExact:
			return "the path does not match exactly"
		case model.PathRegex:
			return "the expression does not match the path"
		}
		return "the path does not have this prefix"
	}

	// The path matches. So either a condition fails, or another rule has higher precedence.
	switch {
	case !rule.Matches(path, vars):
		return "only for requests with these values"
	case used == nil:
		return "the request is refused"
	case used.Host != rule.Host:
		return "a more specific hostname comes first"
	case used.Source.Kind != rule.Source.Kind && used.Source.Kind == model.KindGRPCRoute:
		return "a GRPCRoute comes first"
	case used.Type != rule.Type:
		return fmt.Sprintf("a path of type %s comes first", used.Type)
	case len(used.Path) != len(rule.Path):
		return "a longer path matches"
	case used.Rank != rule.Rank:
		return "a rule with more specific conditions matches"
	case used.Source != rule.Source:
		return "the older route, or the first by name, comes first"
	}
	return "an earlier match of the route comes first"
}

// planBackendPool computes the pool of a valid backend. p.pools cannot be used, because it has no pools for TCPRoutes
// and UDPRoutes, which the kernel forwards.
func (p *Plan) planBackendPool(backend model.RouteBackend, protocol model.Protocol) *Pool {
	name := table.PoolName{Service: backend.Service, Port: backend.Port, Upstream: backend.Upstream}
	svc := p.snapshot.Service(backend.Service)
	if protocol == model.TCP || svc == nil {
		return planPool(name, p.snapshot).excludeProxyBackends(p.nodeAddrs)
	}

	// For UDP, use the first IP family that has backends. Select endpoints as for a LoadBalancer IP reached from inside
	// the cluster, because no traffic policy then limits them to one node.
	pool := &Pool{Name: name}
	for _, port := range svc.Ports {
		if port.Port != backend.Port || port.Protocol != protocol {
			continue
		}

		for _, addr := range addrPerFamily(svc) {
			frontend := model.Frontend{
				Addr:     netip.AddrPortFrom(addr, backend.Port),
				Protocol: protocol,
				Kind:     model.LoadBalancer,
				PortName: port.Name,
			}
			pool.setSelection(model.Select(svc, frontend, &model.Node{}, model.Inside))
			if len(pool.Backends) > 0 {
				return pool
			}
		}
	}
	return pool
}
