package gateway

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
)

// routeSpec is a route of any kind whose references are not resolved yet.
type routeSpec struct {
	parents   []model.ParentRef
	hostnames []string
	rules     []model.RouteRule
	findings  *findings       // nil if there are none
	expanding *expandingRoute // nil unless the rules lack expressions that need the namespace's quota
}

// findings lists the parts of a route that minato cannot apply.
type findings struct {
	droppedRules    problems // one for each rule that cannot be applied
	unresolvedRefs  problems // ExtensionRef filters of kinds that minato does not have
	ignoredSettings []string // settings that are safe to ignore
	// widenedMatches holds a broader, valid form of each invalid match, by rule index; see widenMatch. These matches are
	// used only if the rule must reject its requests.
	widenedMatches map[int][]model.RouteMatch
}

// ruleReader converts the rules of one route and collects their problems.
type ruleReader struct {
	findings
	route          model.ObjectRef
	ruleIndex      int                 // index of the current rule
	regexSize      int                 // estimated size of the route's regular expressions so far
	regexExpansion int                 // the part of regexSize that counts against the namespace's quota
	isWithinQuota  bool                // expressions that expand may be compiled
	failure        *problem            // first failure of the current rule
	authBackend    *model.RouteBackend // auth server of the current rule's ExternalAuth filter
}

// failRule marks the current rule as failed. Only its first failure is reported.
func (r *ruleReader) failRule(p *problem) {
	r.failure = cmp.Or(r.failure, p)
}

func (r *ruleReader) failUnsupported(format string, args ...any) {
	r.failRule(problemf(v1.RouteReasonUnsupportedValue, format, args...))
}

// readRoute converts the spec of a route of any kind. It records unknown fields in s. Unless isWithinQuota is set, the
// rules with regular expressions that expand fail.
func readRoute(u *unstructured.Unstructured, s *spec, isWithinQuota bool) (*routeSpec, error) {
	r := &ruleReader{route: s.Ref, isWithinQuota: isWithinQuota}
	r.recordKongAnnotations(u.GetAnnotations())

	route := new(routeSpec)
	var common v1.CommonRouteSpec
	var hostnames []v1.Hostname
	switch s.Ref.Kind {
	case model.KindHTTPRoute:
		api, err := decodeSpec[v1.HTTPRouteSpec](u, s)
		if err != nil {
			return nil, err
		}
		if len(api.Rules) == 0 { // apply the CRD's default: one rule that matches everything
			api.Rules = make([]v1.HTTPRouteRule, 1)
		}
		common = api.CommonRouteSpec
		hostnames = api.Hostnames
		route.rules = readRules(r, api.Rules, r.readHTTPRule)
	case model.KindGRPCRoute:
		api, err := decodeSpec[v1.GRPCRouteSpec](u, s)
		if err != nil {
			return nil, err
		}
		common = api.CommonRouteSpec
		hostnames = api.Hostnames
		route.rules = readRules(r, api.Rules, r.readGRPCRule)
	default: // TCPRoute and UDPRoute have the same fields as TLSRoute, except for the hostnames
		api, err := decodeSpec[v1.TLSRouteSpec](u, s)
		if err != nil {
			return nil, err
		}
		if s.Ref.Kind != model.KindTLSRoute && len(api.Hostnames) > 0 {
			s.UnknownFields = `unknown field "spec.hostnames"`
			api.Hostnames = nil
		}
		common = api.CommonRouteSpec
		hostnames = api.Hostnames
		route.rules = readRules(r, api.Rules, r.readStreamRule)
	}

	for _, ref := range common.ParentRefs {
		route.parents = append(route.parents, ConvertParentRef(ref, r.route.Namespace))
	}
	for _, hostname := range hostnames {
		route.hostnames = append(route.hostnames, string(hostname))
	}

	if common.UseDefaultGateways == v1.GatewayDefaultScopeAll {
		r.ignoredSettings = append(r.ignoredSettings, "useDefaultGateways, because routes attach only by parentRefs")
	}
	if len(r.droppedRules)+len(r.unresolvedRefs)+len(r.ignoredSettings) > 0 {
		route.findings = new(r.findings)
	}
	if r.regexExpansion > 0 && !isWithinQuota {
		route.expanding = newExpandingRoute(u, r.regexExpansion)
	}
	return route, nil
}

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
		// An unknown extension filter is reported in ResolvedRefs. Any other failure counts as a dropped rule.
		if p.reason == string(v1.RouteReasonInvalidKind) {
			r.unresolvedRefs.add(p)
		} else {
			r.droppedRules.add(p)
		}
	}
	return rules
}

// ruleProblem formats the failure of a rule for the status of its route.
func ruleProblem(index int, rule *model.RouteRule, failure *problem) *problem {
	p := &problem{reason: failure.reason, message: fmt.Sprintf("spec.rules[%d]: %s", index, failure.message)}
	if len(rule.Matches) > 0 {
		p.message += "; the requests of this rule get error 500"
	}
	return p
}

// addMatch adds a match to a rule. restricted is true if the rule may require authentication.
//
// An invalid match is normally dropped, so its requests go to other rules. That would bypass authentication, so a
// restricted rule gets a broader match instead, and rejects those requests. For any other rule the broader match is
// saved, in case a third-party policy restricts the rule later.
func (r *ruleReader) addMatch(rule *model.RouteRule, match model.RouteMatch, valid, restricted bool) {
	if !valid {
		usable := widenMatch(&match)
		if !usable {
			return
		}
	}
	if valid || restricted {
		rule.Matches = append(rule.Matches, match)
		return
	}

	if r.widenedMatches == nil {
		r.widenedMatches = map[int][]model.RouteMatch{}
	}
	r.widenedMatches[r.ruleIndex] = append(r.widenedMatches[r.ruleIndex], match)
}

// Limits for the time between two reads from, or writes to, a backend.
const (
	defaultIdleTimeout = time.Minute          // the proxy's default
	streamIdleTimeout  = time.Hour            // for gRPC and other streams, whose routes have no timeout field
	unlimitedTimeout   = 365 * 24 * time.Hour // for rules that disable their timeouts with 0s
)

// streamPolicy is shared by all gRPC, TLS, TCP and UDP rules that have no settings of their own.
var streamPolicy = &model.RoutePolicy{
	Upstream: model.Upstream{ReadTimeout: streamIdleTimeout, SendTimeout: streamIdleTimeout},
}

// readHTTPRule converts one rule of an HTTPRoute. If the rule is invalid, it sets r.failure.
func (r *ruleReader) readHTTPRule(api v1.HTTPRouteRule) model.RouteRule {
	rule := model.RouteRule{Name: stringOr(api.Name, ""), Policy: model.DefaultRoutePolicy}
	if len(api.Matches) == 0 { // a rule without matches gets the default match, the prefix "/"
		api.Matches = make([]v1.HTTPRouteMatch, 1)
	}

	restricted := mayRequireAuth(api.Filters)
	for _, b := range api.BackendRefs {
		restricted = restricted || mayRequireAuth(b.Filters)
	}
	for _, m := range api.Matches {
		match, valid := r.readHTTPMatch(m)
		r.addMatch(&rule, match, valid, restricted)
	}

	//lint:ignore SA1019 the API still serves this field, and routes use it
	persistence := api.SessionPersistence

	// Only a rule with settings gets a policy of its own. All others share the default policy.
	if len(api.Filters) > 0 || api.Timeouts != nil || api.Retry != nil || persistence != nil {
		rule.Policy = new(model.RoutePolicy)
		rule.Mirrors = r.readFilters(api.Filters, rule.Policy, rule.Matches)
		rule.Auth = r.authBackend // set by readFilters, if there is an ExternalAuth filter
		r.readTimeouts(api.Timeouts, rule.Policy)
		rule.Policy.Retry = r.readRetry(api.Retry)
		rule.Policy.Affinity = r.readSessionPersistence(persistence)
	}

	for _, b := range api.BackendRefs {
		rule.Backends = append(rule.Backends, r.readBackend(b.BackendRef, b.Filters, rule.Matches))
	}
	return rule
}

// readGRPCRule converts one rule of a GRPCRoute. If the rule is invalid, it sets r.failure.
func (r *ruleReader) readGRPCRule(api v1.GRPCRouteRule) model.RouteRule {
	rule := model.RouteRule{Name: stringOr(api.Name, ""), Policy: streamPolicy}
	if len(api.Matches) == 0 { // a rule without matches gets one that matches every method
		api.Matches = make([]v1.GRPCRouteMatch, 1)
	}

	restricted := mayRequireAuth(toHTTPFilters(api.Filters))
	for _, b := range api.BackendRefs {
		restricted = restricted || mayRequireAuth(toHTTPFilters(b.Filters))
	}
	for _, m := range api.Matches {
		match, valid := r.readGRPCMatch(m)
		r.addMatch(&rule, match, valid, restricted)
	}

	//lint:ignore SA1019 the API still serves this field, and routes use it
	persistence := api.SessionPersistence

	if len(api.Filters) > 0 || persistence != nil {
		rule.Policy = new(*streamPolicy) // copy the shared policy before changing it
		rule.Mirrors = r.readFilters(toHTTPFilters(api.Filters), rule.Policy, nil)
		rule.Policy.Affinity = r.readSessionPersistence(persistence)
	}

	for _, b := range api.BackendRefs {
		rule.Backends = append(rule.Backends, r.readBackend(b.BackendRef, toHTTPFilters(b.Filters), nil))
	}
	return rule
}

// readStreamRule converts a rule of a TLSRoute, TCPRoute or UDPRoute.
func (r *ruleReader) readStreamRule(api v1.TLSRouteRule) model.RouteRule {
	rule := model.RouteRule{Name: stringOr(api.Name, ""), Policy: streamPolicy}
	for _, b := range api.BackendRefs {
		rule.Backends = append(rule.Backends, r.readBackend(b, nil, nil))
	}
	return rule
}

// readBackend converts a backendRef and its filters. matches are the matches of the rule that the backend belongs to.
func (r *ruleReader) readBackend(api v1.BackendRef, filters []v1.HTTPRouteFilter,
	matches []model.RouteMatch) model.RouteBackend {
	kind := qualifiedKind(stringOr(api.Group, ""), stringOr(api.Kind, KindService))
	namespace := stringOr(api.Namespace, r.route.Namespace)
	backend := model.RouteBackend{
		Kind:    internString(kind),
		Service: model.ServiceName{Namespace: internString(namespace), Name: string(api.Name)},
		Port:    uint16(ptr.Deref(api.Port, 0)),
		Weight:  max(0, int(ptr.Deref(api.Weight, 1))),
	}
	if len(filters) == 0 {
		return backend
	}

	backend.Policy = new(model.RoutePolicy)
	mirrors := r.readFilters(filters, backend.Policy, matches)
	if len(mirrors) > 0 {
		r.failUnsupported("RequestMirror is not supported in a backendRef; move it to the filters of the rule")
	}
	if backend.Policy.Access != nil {
		r.failUnsupported("ExternalAuth is not supported in a backendRef; move it to the filters of the rule")
	}
	if name := backend.Policy.ProtectionConfigMap; name != "" {
		r.failUnsupported("the filter ConfigMap %s is not supported in a backendRef; move it to the filters of the rule",
			name)
	}
	return backend
}

// qualifiedKind returns "Kind.group", or just the kind for the core group, which some manifests call "core".
func qualifiedKind(group, kind string) string {
	if group == "" || group == "core" {
		return kind
	}
	return kind + "." + group
}

// readTimeouts stores the request timeouts of a rule in policy. It also raises the backend's read and write timeouts if
// they would expire before the request timeout.
func (r *ruleReader) readTimeouts(api *v1.HTTPRouteTimeouts, policy *model.RoutePolicy) {
	if api == nil || (api.Request == nil && api.BackendRequest == nil) {
		return
	}
	policy.Timeout = r.parseDuration(api.Request)
	policy.AttemptTimeout = r.parseDuration(api.BackendRequest)

	// A rule disables its timeouts by setting them to 0s. Then use unlimitedTimeout.
	idleTimeout := cmp.Or(policy.AttemptTimeout, policy.Timeout, unlimitedTimeout)
	if idleTimeout > defaultIdleTimeout {
		policy.Upstream.ReadTimeout = idleTimeout
		policy.Upstream.SendTimeout = idleTimeout
	}
}

// parseDuration parses an optional duration, and returns 0 if it is not set. An invalid duration fails the rule.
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
