package gateway

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// routeSpec is a route of any kind whose references are not looked up yet.
type routeSpec struct {
	parents   []model.ParentRef
	hostnames []string
	rules     []model.RouteRule
	findings  *findings // nil if there are none
}

// findings are the parts of a route that minato cannot follow.
type findings struct {
	dropped    problems // one for each rule that cannot be applied
	unresolved problems // references to filters
	ignored    []string // settings that need no effect
	// widenedMatches stands in for the matches that cannot be read, by their rules. It counts if a rule is protected.
	widenedMatches map[int][]model.RouteMatch
}

// ruleReader reads the rules of one route.
type ruleReader struct {
	findings
	route       model.ObjectRef
	ruleIndex   int                 // of the present rule
	regexSize   int                 // of all expressions so far
	failure     *problem            // the first one of the present rule
	authBackend *model.RouteBackend // of its filter ExternalAuth
}

func (r *ruleReader) failRule(p *problem) { r.failure = cmp.Or(r.failure, p) }

func (r *ruleReader) failUnsupported(format string, v ...any) {
	r.failRule(problemf(v1.RouteReasonUnsupportedValue, format, v...))
}

func readRoute(u *unstructured.Unstructured, s *spec) (*routeSpec, error) {
	r := &ruleReader{route: s.Ref}
	out := new(routeSpec)
	r.recordKongAnnotations(u.GetAnnotations())
	var common v1.CommonRouteSpec
	var hostnames []v1.Hostname
	switch s.Ref.Kind {
	case model.KindHTTPRoute:
		api, err := decodeSpec[v1.HTTPRouteSpec](u, s)
		if err != nil {
			return nil, err
		}
		if len(api.Rules) == 0 {
			api.Rules = make([]v1.HTTPRouteRule, 1)
		}
		common, hostnames, out.rules = api.CommonRouteSpec, api.Hostnames, readRules(r, api.Rules, r.readHTTPRule)
	case model.KindGRPCRoute:
		api, err := decodeSpec[v1.GRPCRouteSpec](u, s)
		if err != nil {
			return nil, err
		}
		common, hostnames, out.rules = api.CommonRouteSpec, api.Hostnames, readRules(r, api.Rules, r.readGRPCRule)
	default: // TCPRoute and UDPRoute have the fields of TLSRoute, except for the hostnames
		api, err := decodeSpec[v1.TLSRouteSpec](u, s)
		if err != nil {
			return nil, err
		}
		if s.Ref.Kind != model.KindTLSRoute && len(api.Hostnames) > 0 {
			s.Unknown = `unknown field "spec.hostnames"`
			api.Hostnames = nil
		}
		common, hostnames, out.rules = api.CommonRouteSpec, api.Hostnames, readRules(r, api.Rules, r.readStreamRule)
	}

	if common.UseDefaultGateways == v1.GatewayDefaultScopeAll {
		r.ignored = append(r.ignored, "useDefaultGateways, because routes attach only by parentRefs")
	}

	for _, p := range common.ParentRefs {
		out.parents = append(out.parents, ConvertParentRef(p, r.route.Namespace))
	}

	for _, h := range hostnames {
		out.hostnames = append(out.hostnames, string(h))
	}

	if len(r.dropped)+len(r.unresolved)+len(r.ignored) > 0 {
		out.findings = new(r.findings)
	}
	return out, nil
}

// readRules reads each rule with read, and records those that fail.
func readRules[T any](r *ruleReader, api []T, read func(T) model.RouteRule) []model.RouteRule {
	rules := make([]model.RouteRule, len(api))
	for i := range api {
		r.ruleIndex = i
		r.failure = nil
		r.authBackend = nil
		rules[i] = read(api[i])
		if r.failure == nil {
			continue
		}

		rules[i].Problem = r.failure.message
		p := ruleProblem(i, &rules[i], r.failure)
		if p.reason == string(v1.RouteReasonInvalidKind) {
			r.unresolved.add(p)
		} else {
			r.dropped.add(p)
		}
	}
	return rules
}

// ruleProblem words the failure of a rule for the status of its route.
func ruleProblem(index int, rule *model.RouteRule, failure *problem) *problem {
	p := &problem{failure.reason, fmt.Sprintf("spec.rules[%d]: %s", index, failure.message)}
	if len(rule.Matches) > 0 {
		p.message += "; the requests of this rule get error 500"
	}
	return p
}

// addMatch adds a match to a rule. One that is not ok matches nothing, unless the rule is protected.
func (r *ruleReader) addMatch(rule *model.RouteRule, m model.RouteMatch, ok bool, filters []v1.HTTPRouteFilter) {
	switch {
	case !ok && !widenMatch(&m):
	case ok || mayRequireAuth(filters):
		rule.Matches = append(rule.Matches, m)
	case r.widenedMatches == nil:
		r.widenedMatches = map[int][]model.RouteMatch{r.ruleIndex: {m}}
	default:
		r.widenedMatches[r.ruleIndex] = append(r.widenedMatches[r.ruleIndex], m)
	}
}

// How long a backend may be silent, where that is not the proxy's default. Streams have no field for it.
const (
	defaultIdleTimeout = time.Minute
	streamIdleTimeout  = time.Hour
	unlimitedTimeout   = 365 * 24 * time.Hour
)

// streamPolicy is shared by the rules for streams that have no settings.
var streamPolicy = &model.RoutePolicy{Upstream: model.Upstream{ReadTimeout: streamIdleTimeout, SendTimeout: streamIdleTimeout}}

func (r *ruleReader) readHTTPRule(api v1.HTTPRouteRule) model.RouteRule {
	rule := model.RouteRule{Name: stringOr(api.Name, ""), Policy: model.DefaultRoutePolicy}
	if len(api.Matches) == 0 {
		api.Matches = make([]v1.HTTPRouteMatch, 1)
	}

	for _, m := range api.Matches {
		match, ok := r.readHTTPMatch(m)
		r.addMatch(&rule, match, ok, api.Filters)
	}

	if len(api.Filters) > 0 || api.Timeouts != nil || api.Retry != nil || api.SessionPersistence != nil {
		rule.Policy = new(model.RoutePolicy)
		rule.Mirrors = r.readFilters(api.Filters, rule.Policy, rule.Matches)
		rule.Auth = r.authBackend
		r.readTimeouts(api.Timeouts, rule.Policy)
		rule.Policy.Retry, rule.Policy.Affinity = r.readRetry(api.Retry), r.readSessionPersistence(api.SessionPersistence)
	}

	for _, b := range api.BackendRefs {
		rule.Backends = append(rule.Backends, r.readBackend(b.BackendRef, b.Filters, rule.Matches))
	}
	return rule
}

func (r *ruleReader) readGRPCRule(api v1.GRPCRouteRule) model.RouteRule {
	rule := model.RouteRule{Name: stringOr(api.Name, ""), Policy: streamPolicy}
	if len(api.Matches) == 0 {
		api.Matches = make([]v1.GRPCRouteMatch, 1)
	}

	for _, m := range api.Matches {
		match, ok := r.readGRPCMatch(m)
		r.addMatch(&rule, match, ok, toHTTPFilters(api.Filters))
	}

	if len(api.Filters) > 0 || api.SessionPersistence != nil {
		rule.Policy = new(*streamPolicy)
		rule.Mirrors = r.readFilters(toHTTPFilters(api.Filters), rule.Policy, nil)
		rule.Policy.Affinity = r.readSessionPersistence(api.SessionPersistence)
	}

	for _, b := range api.BackendRefs {
		rule.Backends = append(rule.Backends, r.readBackend(b.BackendRef, toHTTPFilters(b.Filters), nil))
	}
	return rule
}

func (r *ruleReader) readStreamRule(api v1.TLSRouteRule) model.RouteRule {
	rule := model.RouteRule{Name: stringOr(api.Name, ""), Policy: streamPolicy}
	for _, b := range api.BackendRefs {
		rule.Backends = append(rule.Backends, r.readBackend(b, nil, nil))
	}
	return rule
}

func (r *ruleReader) readBackend(api v1.BackendRef, filters []v1.HTTPRouteFilter,
	matches []model.RouteMatch) model.RouteBackend {
	b := model.RouteBackend{
		Kind:    internString(qualifiedKind(stringOr(api.Group, ""), stringOr(api.Kind, KindService))),
		Service: model.ServiceName{Namespace: internString(stringOr(api.Namespace, r.route.Namespace)), Name: string(api.Name)},
		Port:    uint16(ptr.Deref(api.Port, 0)),
		Weight:  max(0, int(ptr.Deref(api.Weight, 1))),
	}
	if len(filters) > 0 {
		b.Policy = new(model.RoutePolicy)
		if mirrors := r.readFilters(filters, b.Policy, matches); len(mirrors) > 0 {
			r.failUnsupported("RequestMirror is not supported in a backendRef; move it to the filters of the rule")
		}
		if b.Policy.Access != nil {
			r.failUnsupported("ExternalAuth is not supported in a backendRef; move it to the filters of the rule")
		}
	}
	return b
}

// qualifiedKind returns a kind with its group, unless that is the core group. Some manifests call that one "core".
func qualifiedKind(group, kind string) string {
	if group == "" || group == "core" {
		return kind
	}
	return kind + "." + group
}

func (r *ruleReader) readTimeouts(api *v1.HTTPRouteTimeouts, p *model.RoutePolicy) {
	if api == nil || (api.Request == nil && api.BackendRequest == nil) {
		return
	}
	p.Timeout, p.AttemptTimeout = r.parseDuration(api.Request), r.parseDuration(api.BackendRequest)
	if silence := cmp.Or(p.AttemptTimeout, p.Timeout, unlimitedTimeout); silence > defaultIdleTimeout {
		p.Upstream.ReadTimeout = silence
		p.Upstream.SendTimeout = silence
	}
}

// parseDuration returns 0 for a field that is not set.
func (r *ruleReader) parseDuration(api *v1.Duration) time.Duration {
	d, err := time.ParseDuration(stringOr(api, "0s"))
	if err != nil || d < 0 {
		r.failUnsupported("%q is not a duration such as 30s or 1m30s", *api)
		return 0
	}
	return d
}

func (r *ruleReader) readRetry(api *v1.HTTPRouteRetry) *model.RetryPolicy {
	if api == nil {
		return nil
	}
	retry := &model.RetryPolicy{Attempts: max(0, ptr.Deref(api.Attempts, 1)), Backoff: r.parseDuration(api.Backoff)}
	for _, code := range api.Codes {
		retry.Codes = append(retry.Codes, int(code))
	}
	slices.Sort(retry.Codes)
	return retry
}

func (r *ruleReader) readSessionPersistence(api *v1.SessionPersistence) *model.CookieAffinity {
	if api == nil {
		return nil
	}

	// Each rule needs a cookie of its own, or their sessions would replace each other.
	defaultName := fmt.Sprintf("minato-session-%08x", crc32.ChecksumIEEE(fmt.Append(nil, r.route, r.ruleIndex)))
	affinity := &model.CookieAffinity{Cookie: stringOr(api.SessionName, defaultName), Path: "/", ChangeOnFailure: true}
	permanent := stringOr(ptr.Deref(api.CookieConfig, v1.CookieConfig{}).LifetimeType, "") == "Permanent"
	switch kind := stringOr(api.Type, "Cookie"); {
	case kind != "Cookie":
		r.failUnsupported("sessionPersistence of type %s is not supported; use the type Cookie", kind)
	case !isValidHeaderName(affinity.Cookie):
		r.failUnsupported("sessionName %q cannot be the name of a cookie", affinity.Cookie)
	case permanent:
		affinity.MaxAge = int((r.parseDuration(api.AbsoluteTimeout) + time.Second - 1) / time.Second)
	case api.AbsoluteTimeout != nil:
		r.ignored = append(r.ignored, "absoluteTimeout, unless cookieConfig.lifetimeType is Permanent")
	}
	return affinity
}
