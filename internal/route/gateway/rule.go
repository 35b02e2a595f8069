package gateway

import (
	"regexp"
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// statusInvalid is the status for the requests of a rule or a backend that cannot be applied.
const statusInvalid = 500

// compileRoute returns a rule of the table for each match of a route. g may be nil.
func compileRoute(r *model.Route, g *model.Gateway) (all []*table.Rule) {
	for i := range r.Rules {
		rule := &r.Rules[i]
		base := table.Rule{Source: r.Ref, Index: i, Policy: rule.Policy, CookiePath: "/"}
		if rule.Problem != "" {
			base.Policy = model.DefaultRoutePolicy
			base.Backends = []table.Backend{{
				Weight:      1,
				Source:      r.Ref,
				ErrorStatus: statusInvalid,
			}}
		} else {
			to := gatewayUpstream(g, rule.Policy)
			base.Backends, base.Mirrors = compileBackends(r.Ref, rule.Backends, to), compileMirrors(rule.Mirrors, to)
			if rule.Auth != nil {
				base.AuthPool = new(backendPool(*rule.Auth, to))
			}
		}

		base.ResponseBlocksAccess = base.Policy.Redirect == nil &&
			!slices.ContainsFunc(base.Backends, func(b table.Backend) bool { return b.ErrorStatus == 0 || b.Policy != nil })
		if r.Ref.Kind == model.KindTLSRoute {
			base.Passthrough = true
			all = append(all, &base)
		}

		for _, m := range rule.Matches {
			if match, ok := compileMatch(m); ok {
				out := base
				out.Match, out.OriginalPath, out.Rank = match, m.Path, rankMatch(r.Ref.Kind, m, match)
				all = append(all, &out)
				if r.Ref.Kind == model.KindGRPCRoute && m.ServiceLength+m.MethodLength == 0 {
					all = append(all, restrictToGRPC(out))
				}
			}
		}
	}
	return all
}

var grpcContentType = regexp.MustCompile(`^application/grpc`)

// restrictToGRPC narrows a rule for all methods to requests of gRPC. The result comes before the path "/" of an HTTPRoute
// with the same hostname, and the rule itself after it, so each route gets its own clients.
func restrictToGRPC(r table.Rule) *table.Rule {
	r.Conditions = append(slices.Clip(r.Conditions), table.HeaderCondition("content-type", "").WithPattern(grpcContentType))
	r.Rank[0], r.Rank[2] = rankPrefix, 2
	return &r
}

func compileBackends(source model.ObjectRef, given []model.RouteBackend, to model.Upstream) []table.Backend {
	all := make([]table.Backend, len(given))
	for i, b := range given {
		all[i] = (table.Backend{Weight: b.Weight, Source: source, ErrorStatus: statusInvalid})
		if b.Problem == nil {
			all[i].Pool, all[i].Policy, all[i].ErrorStatus = backendPool(b, to), b.Policy, 0
		}
	}
	return all
}

// compileMirrors leaves out those whose backends are invalid, as the Gateway API demands.
func compileMirrors(given []model.RouteMirror, to model.Upstream) (all []table.Mirror) {
	for _, m := range given {
		if m.Backend.Problem == nil {
			all = append(all, table.Mirror{Pool: backendPool(m.Backend, to), Weight: m.Weight, Total: m.Total})
		}
	}
	return all
}

// gatewayUpstream returns what a Gateway, which may be nil, adds to the backends of a rule. The timeouts of the rule come
// before those of the parameters.
func gatewayUpstream(g *model.Gateway, rule *model.RoutePolicy) (u model.Upstream) {
	if g == nil {
		return u
	}
	u = g.Parameters.BackendTimeouts()
	if rule.Timeout+rule.AttemptTimeout > 0 {
		u.ReadTimeout, u.SendTimeout = 0, 0
	}
	u.ClientCertificate = g.ClientCertificate
	return u
}

func backendPool(b model.RouteBackend, to model.Upstream) table.PoolName {
	b.Upstream = b.Upstream.WithDefaultTimeouts(to)
	if b.Upstream.Protocol.UsesTLS() {
		b.Upstream.ClientCertificate = to.ClientCertificate
	}
	return table.PoolName{Service: b.Service, Port: b.Port, Upstream: b.Upstream}
}

// compileMatch returns false for a path that no request can have.
func compileMatch(m model.RouteMatch) (out table.Match, ok bool) {
	out = table.Match{Type: m.Type, Path: m.Path, Regexp: m.Regexp}
	if m.Type != model.PathRegex {
		var err error
		if out.Path, err = table.NormalizeRulePath(m.Path, m.Type == model.PathExact); err != nil && out.Path == "" {
			return out, false
		}
	}

	if m.Method != "" {
		out.Conditions = append(out.Conditions, table.MethodCondition(m.Method))
	}

	for _, h := range m.Headers {
		out.Conditions = append(out.Conditions, withOptionalPattern(table.HeaderCondition(h.Name, h.Value), h))
	}

	for _, q := range m.Query {
		out.Conditions = append(out.Conditions, withOptionalPattern(table.QueryCondition(q.Name, q.Value), q))
	}
	return out, true
}

func withOptionalPattern(exact table.Condition, v model.ValueMatch) table.Condition {
	if v.Regexp != nil {
		return exact.WithPattern(v.Regexp)
	}
	return exact
}

// The first numbers of a table.Rank. The API leaves the place of regular expressions open. They come before prefixes,
// as in Envoy Gateway, because the prefix "/" would hide them.
const (
	rankGRPCAnyMethod = iota // of a GRPCRoute, see restrictToGRPC
	rankPrefix
	rankRegex
	rankExact
	rankGRPCMethod // of a GRPCRoute
)

// rankMatch says how specific a match is.
func rankMatch(kind string, m model.RouteMatch, compiled table.Match) table.Rank {
	headers := uint16(len(m.Headers))
	r := table.Rank{rankPrefix, uint16(len(compiled.Path)), 0, headers, uint16(len(m.Query))}
	switch {
	case m.ServiceLength+m.MethodLength > 0:
		return table.Rank{rankGRPCMethod, uint16(m.ServiceLength), uint16(m.MethodLength), headers}
	case kind == model.KindGRPCRoute:
		r[0] = rankGRPCAnyMethod
	case m.Type == model.PathExact:
		r[0] = rankExact
	case m.Type == model.PathRegex:
		r[0] = rankRegex
	}

	if m.Method != "" {
		r[2] = 1
	}
	return r
}
