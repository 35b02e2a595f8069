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
	// widened stands in for the matches that cannot be read, by their rules. It counts if a rule is protected.
	widened map[int][]model.RouteMatch
}

// ruleReader reads the rules of one route.
type ruleReader struct {
	findings
	route     model.ObjectRef
	index     int                 // of the present rule
	regexSize int                 // of all expressions so far
	failure   *problem            // the first one of the present rule
	auth      *model.RouteBackend // of its filter ExternalAuth
}

func (r *ruleReader) fail(p *problem) { r.failure = cmp.Or(r.failure, p) }

func (r *ruleReader) unsupported(format string, v ...any) {
	r.fail(problemf(v1.RouteReasonUnsupportedValue, format, v...))
}

func readRoute(u *unstructured.Unstructured, s *spec) (*routeSpec, error) {
	r := &ruleReader{route: s.Ref}
	out := new(routeSpec)
	r.annotations(u.GetAnnotations())
	var common v1.CommonRouteSpec
	var hostnames []v1.Hostname
	switch s.Ref.Kind {
	case model.KindHTTPRoute:
		api, err := decode[v1.HTTPRouteSpec](u, s)
		if err != nil {
			return nil, err
		}
		if len(api.Rules) == 0 {
			api.Rules = make([]v1.HTTPRouteRule, 1)
		}
		common, hostnames, out.rules = api.CommonRouteSpec, api.Hostnames, readRules(r, api.Rules, r.httpRule)
	case model.KindGRPCRoute:
		api, err := decode[v1.GRPCRouteSpec](u, s)
		if err != nil {
			return nil, err
		}
		common, hostnames, out.rules = api.CommonRouteSpec, api.Hostnames, readRules(r, api.Rules, r.grpcRule)
	default: // TCPRoute and UDPRoute have the fields of TLSRoute, except for the hostnames
		api, err := decode[v1.TLSRouteSpec](u, s)
		if err != nil {
			return nil, err
		}
		if s.Ref.Kind != model.KindTLSRoute && len(api.Hostnames) > 0 {
			s.Unknown = `unknown field "spec.hostnames"`
			api.Hostnames = nil
		}
		common, hostnames, out.rules = api.CommonRouteSpec, api.Hostnames, readRules(r, api.Rules, r.streamRule)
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
		r.index = i
		r.failure = nil
		r.auth = nil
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
	case !ok && !widen(&m):
	case ok || mayProtect(filters):
		rule.Matches = append(rule.Matches, m)
	case r.widened == nil:
		r.widened = map[int][]model.RouteMatch{r.index: {m}}
	default:
		r.widened[r.index] = append(r.widened[r.index], m)
	}
}

// How long a backend may be silent, where that is not the proxy's default. Streams have no field for it.
const (
	usualSilence  = time.Minute
	streamSilence = time.Hour
	noLimit       = 365 * 24 * time.Hour
)

// streamPolicy is shared by the rules for streams that have no settings.
var streamPolicy = &model.RoutePolicy{Upstream: model.Upstream{ReadTimeout: streamSilence, SendTimeout: streamSilence}}

func (r *ruleReader) httpRule(api v1.HTTPRouteRule) model.RouteRule {
	rule := model.RouteRule{Name: text(api.Name, ""), Policy: model.DefaultRoutePolicy}
	if len(api.Matches) == 0 {
		api.Matches = make([]v1.HTTPRouteMatch, 1)
	}

	for _, m := range api.Matches {
		match, ok := r.httpMatch(m)
		r.addMatch(&rule, match, ok, api.Filters)
	}

	if len(api.Filters) > 0 || api.Timeouts != nil || api.Retry != nil || api.SessionPersistence != nil {
		rule.Policy = new(model.RoutePolicy)
		rule.Mirrors = r.filters(api.Filters, rule.Policy, rule.Matches)
		rule.Auth = r.auth
		r.timeouts(api.Timeouts, rule.Policy)
		rule.Policy.Retry, rule.Policy.Affinity = r.retry(api.Retry), r.session(api.SessionPersistence)
	}

	for _, b := range api.BackendRefs {
		rule.Backends = append(rule.Backends, r.backend(b.BackendRef, b.Filters, rule.Matches))
	}
	return rule
}

func (r *ruleReader) grpcRule(api v1.GRPCRouteRule) model.RouteRule {
	rule := model.RouteRule{Name: text(api.Name, ""), Policy: streamPolicy}
	if len(api.Matches) == 0 {
		api.Matches = make([]v1.GRPCRouteMatch, 1)
	}

	for _, m := range api.Matches {
		match, ok := r.grpcMatch(m)
		r.addMatch(&rule, match, ok, httpFilters(api.Filters))
	}

	if len(api.Filters) > 0 || api.SessionPersistence != nil {
		rule.Policy = new(*streamPolicy)
		rule.Mirrors = r.filters(httpFilters(api.Filters), rule.Policy, nil)
		rule.Policy.Affinity = r.session(api.SessionPersistence)
	}

	for _, b := range api.BackendRefs {
		rule.Backends = append(rule.Backends, r.backend(b.BackendRef, httpFilters(b.Filters), nil))
	}
	return rule
}

func (r *ruleReader) streamRule(api v1.TLSRouteRule) model.RouteRule {
	rule := model.RouteRule{Name: text(api.Name, ""), Policy: streamPolicy}
	for _, b := range api.BackendRefs {
		rule.Backends = append(rule.Backends, r.backend(b, nil, nil))
	}
	return rule
}

func (r *ruleReader) backend(api v1.BackendRef, filters []v1.HTTPRouteFilter,
	matches []model.RouteMatch) model.RouteBackend {
	b := model.RouteBackend{
		Kind:    shared(qualified(text(api.Group, ""), text(api.Kind, KindService))),
		Service: model.ServiceName{Namespace: shared(text(api.Namespace, r.route.Namespace)), Name: string(api.Name)},
		Port:    uint16(ptr.Deref(api.Port, 0)),
		Weight:  max(0, int(ptr.Deref(api.Weight, 1))),
	}
	if len(filters) > 0 {
		b.Policy = new(model.RoutePolicy)
		if mirrors := r.filters(filters, b.Policy, matches); len(mirrors) > 0 {
			r.unsupported("RequestMirror is not supported in a backendRef; move it to the filters of the rule")
		}
		if b.Policy.Access != nil {
			r.unsupported("ExternalAuth is not supported in a backendRef; move it to the filters of the rule")
		}
	}
	return b
}

// qualified returns a kind with its group, unless that is the core group. Some manifests call that one "core".
func qualified(group, kind string) string {
	if group == "" || group == "core" {
		return kind
	}
	return kind + "." + group
}

func (r *ruleReader) timeouts(api *v1.HTTPRouteTimeouts, p *model.RoutePolicy) {
	if api == nil || (api.Request == nil && api.BackendRequest == nil) {
		return
	}
	p.Timeout, p.AttemptTimeout = r.duration(api.Request), r.duration(api.BackendRequest)
	if silence := cmp.Or(p.AttemptTimeout, p.Timeout, noLimit); silence > usualSilence {
		p.Upstream.ReadTimeout = silence
		p.Upstream.SendTimeout = silence
	}
}

// duration returns 0 for a field that is not set.
func (r *ruleReader) duration(api *v1.Duration) time.Duration {
	d, err := time.ParseDuration(text(api, "0s"))
	if err != nil || d < 0 {
		r.unsupported("%q is not a duration such as 30s or 1m30s", *api)
		return 0
	}
	return d
}

func (r *ruleReader) retry(api *v1.HTTPRouteRetry) *model.RetryPolicy {
	if api == nil {
		return nil
	}
	retry := &model.RetryPolicy{Attempts: max(0, ptr.Deref(api.Attempts, 1)), Backoff: r.duration(api.Backoff)}
	for _, code := range api.Codes {
		retry.Codes = append(retry.Codes, int(code))
	}
	slices.Sort(retry.Codes)
	return retry
}

func (r *ruleReader) session(api *v1.SessionPersistence) *model.CookieAffinity {
	if api == nil {
		return nil
	}

	// Each rule needs a cookie of its own, or their sessions would replace each other.
	own := fmt.Sprintf("minato-session-%08x", crc32.ChecksumIEEE(fmt.Append(nil, r.route, r.index)))
	a := &model.CookieAffinity{Cookie: text(api.SessionName, own), Path: "/", ChangeOnFailure: true}
	permanent := text(ptr.Deref(api.CookieConfig, v1.CookieConfig{}).LifetimeType, "") == "Permanent"
	switch kind := text(api.Type, "Cookie"); {
	case kind != "Cookie":
		r.unsupported("sessionPersistence of type %s is not supported; use the type Cookie", kind)
	case !validName(a.Cookie):
		r.unsupported("sessionName %q cannot be the name of a cookie", a.Cookie)
	case permanent:
		a.MaxAge = int((r.duration(api.AbsoluteTimeout) + time.Second - 1) / time.Second)
	case api.AbsoluteTimeout != nil:
		r.ignored = append(r.ignored, "absoluteTimeout, unless cookieConfig.lifetimeType is Permanent")
	}
	return a
}
