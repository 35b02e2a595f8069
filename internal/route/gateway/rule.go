package gateway

import (
	"regexp"
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// statusForInvalidRule is the HTTP status for requests that reach an invalid rule or backend.
const statusForInvalidRule = 500

// compileRoute returns a table rule for each match of a route. gw may be nil.
func compileRoute(route *model.Route, gw *model.Gateway) []*table.Rule {
	var rules []*table.Rule
	for i := range route.Rules {
		base := compileFiltersAndBackends(route, i, gw)
		if route.Ref.Kind == model.KindTLSRoute { // a TLSRoute has no matches, so its rule takes all connections
			base.Passthrough = true
			rules = append(rules, &base)
		}

		for _, spec := range route.Rules[i].Matches {
			match, ok := compileMatch(spec)
			if !ok {
				continue
			}

			rule := base
			rule.Match = match
			rule.OriginalPath = spec.Path
			rule.Rank = rankMatch(route.Ref.Kind, spec, match)
			rules = append(rules, &rule)
			// A GRPCRoute match for all methods needs a second rule, so that it wins over an HTTPRoute for gRPC requests.
			if route.Ref.Kind == model.KindGRPCRoute && spec.ServiceLength+spec.MethodLength == 0 {
				rules = append(rules, restrictToGRPC(rule))
			}
		}
	}
	return rules
}

// compileFiltersAndBackends compiles the filters and backends of one rule of a route, without its matches.
func compileFiltersAndBackends(route *model.Route, index int, gw *model.Gateway) table.Rule {
	spec := &route.Rules[index]
	rule := table.Rule{Source: route.Ref, Index: index, Policy: spec.Policy, CookiePath: "/"}
	if affinity := spec.Policy.Affinity; affinity != nil {
		rule.CookiePath = affinity.Path
	}
	if spec.Problem != "" {
		rule.Policy = model.DefaultRoutePolicy
		rule.Backends = []table.Backend{{Weight: 1, Source: route.Ref, ErrorStatus: statusForInvalidRule}}
	} else {
		defaults := gatewayUpstreamDefaults(gw, spec.Policy)
		rule.Backends = compileBackends(route.Ref, spec.Backends, defaults)
		rule.Mirrors = compileMirrors(spec.Mirrors, defaults)
		if spec.Auth != nil {
			rule.AuthPool = new(backendPool(*spec.Auth, defaults))
		}
	}

	// A rule that neither redirects nor has a usable backend only ever answers with an error.
	isUsable := func(b table.Backend) bool { return b.ErrorStatus == 0 || b.Policy != nil }
	rule.ResponseBlocksAccess = rule.Policy.Redirect == nil && !slices.ContainsFunc(rule.Backends, isUsable)

	// A missing Service is no protection, so it must not stop the requests of another rule.
	lacksOnlyBackends := rule.ResponseBlocksAccess && spec.Problem == "" && len(spec.Backends) > 0
	rule.YieldsToRegex = lacksOnlyBackends && !spec.HasProtectionFilter() && spec.Auth == nil
	return rule
}

var grpcContentType = regexp.MustCompile(`^application/grpc`)

// restrictToGRPC returns a copy of a catch-all GRPCRoute rule that matches only the gRPC content type. This lets the
// GRPCRoute share its hostname with an HTTPRoute for "/". gRPC requests match the copy, which ranks above the
// HTTPRoute. Other requests reach the HTTPRoute, which ranks above the original rule.
func restrictToGRPC(rule table.Rule) *table.Rule {
	isGRPC := table.HeaderCondition("content-type", "").WithPattern(grpcContentType)
	rule.Conditions = append(slices.Clip(rule.Conditions), isGRPC)
	rule.Rank[0] = rankPrefix
	rule.Rank[2] = 2 // outrank an HTTPRoute that matches on the method, whose Rank[2] is 1
	return &rule
}

// compileBackends converts the backendRefs of a rule. An invalid one keeps its weight, and its requests get an error.
func compileBackends(source model.ObjectRef, specs []model.RouteBackend, defaults model.Upstream) []table.Backend {
	backends := make([]table.Backend, len(specs))
	for i, spec := range specs {
		backend := table.Backend{Weight: spec.Weight, Source: source}
		if spec.Problem != nil {
			backend.ErrorStatus = statusForInvalidRule
		} else {
			backend.Pool = backendPool(spec, defaults)
			backend.Policy = spec.Policy
		}
		backends[i] = backend
	}
	return backends
}

// compileMirrors converts the mirrors of a rule. It omits those with an invalid backend, as the Gateway API requires.
func compileMirrors(specs []model.RouteMirror, defaults model.Upstream) []table.RequestMirror {
	var mirrors []table.RequestMirror
	for _, spec := range specs {
		if spec.Backend.Problem == nil {
			pool := backendPool(spec.Backend, defaults)
			mirrors = append(mirrors, table.RequestMirror{Pool: pool, Weight: spec.Weight, Total: spec.WeightTotal})
		}
	}
	return mirrors
}

// gatewayUpstreamDefaults returns the timeouts and the client certificate that a Gateway sets for the backends of a
// rule. If the rule has its own timeouts, the Gateway's read and send timeouts are left out. gw may be nil.
func gatewayUpstreamDefaults(gw *model.Gateway, policy *model.RoutePolicy) model.Upstream {
	if gw == nil {
		return model.Upstream{}
	}

	upstream := gw.Parameters.BackendTimeouts()
	if policy.Timeout+policy.AttemptTimeout > 0 {
		upstream.ReadTimeout = 0
		upstream.SendTimeout = 0
	}
	upstream.ClientCertificate = gw.ClientCertificate
	return upstream
}

// backendPool returns the name of the pool for a backend, with the Gateway's defaults applied.
func backendPool(backend model.RouteBackend, defaults model.Upstream) table.PoolName {
	upstream := backend.Upstream.WithDefaultTimeouts(defaults)
	if upstream.Protocol.UsesTLS() {
		upstream.ClientCertificate = defaults.ClientCertificate
	}
	return table.PoolName{Service: backend.Service, Port: backend.Port, Upstream: upstream}
}

// compileMatch converts a match of a route. ok is false if no request can have its path.
func compileMatch(spec model.RouteMatch) (match table.Match, ok bool) {
	match = table.Match{Type: spec.Type, Path: spec.Path, Regexp: spec.Regexp}
	if spec.Type != model.PathRegex {
		var err error
		match.Path, err = table.NormalizeRulePath(spec.Path, spec.Type == model.PathExact)
		// For an ambiguous path, NormalizeRulePath returns both a path and an error. Keep such a rule, so that its requests
		// fail.
		if err != nil && match.Path == "" {
			return match, false
		}
	}

	if spec.Method != "" {
		match.Conditions = append(match.Conditions, table.MethodCondition(spec.Method))
	}
	for _, header := range spec.Headers {
		condition := table.HeaderCondition(header.Name, header.Value)
		match.Conditions = append(match.Conditions, withOptionalPattern(condition, header))
	}
	for _, param := range spec.Query {
		condition := table.QueryCondition(param.Name, param.Value)
		match.Conditions = append(match.Conditions, withOptionalPattern(condition, param))
	}
	return match, true
}

func withOptionalPattern(condition table.Condition, spec model.ValueMatch) table.Condition {
	if spec.Regexp != nil {
		return condition.WithPattern(spec.Regexp)
	}
	return condition
}

// Values for the first element of a table.Rank, from lowest to highest precedence. The API leaves the precedence of
// regular expressions open. As in Envoy Gateway, they rank above prefixes, because the prefix "/" would shadow them.
const (
	rankGRPCAnyMethod = iota // a GRPCRoute match without a service or method
	rankPrefix
	rankRegex
	rankExact
	rankGRPCMethod
)

// rankMatch returns the precedence of a match. For HTTP, the elements are the path type, the path length, whether the
// match has a method, the number of headers and the number of query parameters.
func rankMatch(kind string, spec model.RouteMatch, match table.Match) table.Rank {
	headers := uint16(len(spec.Headers))
	if spec.ServiceLength+spec.MethodLength > 0 {
		return table.Rank{rankGRPCMethod, uint16(spec.ServiceLength), uint16(spec.MethodLength), headers}
	}

	rank := table.Rank{rankPrefix, uint16(len(match.Path)), 0, headers, uint16(len(spec.Query))}
	switch {
	case kind == model.KindGRPCRoute:
		rank[0] = rankGRPCAnyMethod
	case spec.Type == model.PathExact:
		rank[0] = rankExact
	case spec.Type == model.PathRegex:
		rank[0] = rankRegex
	}
	if spec.Method != "" {
		rank[2] = 1
	}
	return rank
}
