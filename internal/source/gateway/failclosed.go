package gateway

import (
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
	"minato/internal/sys/guard"
)

// MayHaveProtection reports whether an object may have a filter that restricts access. It is used after converting the
// object has panicked, so it does not rely on the structure of the spec.
func MayHaveProtection(u *unstructured.Unstructured) bool {
	text := fmt.Sprint(u.Object["spec"])
	return strings.Contains(text, string(v1.HTTPRouteFilterExtensionRef)) ||
		strings.Contains(text, string(v1.HTTPRouteFilterExternalAuth))
}

// FailClosed returns a version of a route, Gateway or ListenerSet that serves no request. It returns nil if o is nil or
// of another kind.
func (o *Object) FailClosed() *Object {
	if o == nil {
		return nil
	}

	closed := *o.spec
	switch {
	case o.route != nil:
		closed.route = closeRules(*o.route)
	case o.gateway != nil || o.listenerSet != nil:
		closed.newerAPIRestrictions = map[string][]string{"": {"the filters of its newest version, which is set aside"}}
		if o.annotations != nil {
			closed.annotations = new(*o.annotations)
			closed.annotations.serveUnprotected = false // it never waives ExternalAuth
		}
	default:
		return nil
	}
	return &Object{spec: &closed, reportedStatus: o.reportedStatus}
}

// UnreadablePolicy returns the replacement for a third-party policy that cannot be converted. It closes the Gateways
// and routes in its namespace. The result is nil if u is of a kind that cannot restrict access.
func UnreadablePolicy(u *unstructured.Unstructured) *Object {
	kind, ok := thirdPartyKind(u.GetKind())
	if !ok || onlyLimits(kind) {
		return nil
	}

	ref := model.ObjectRef{Kind: kind.Name, ObjectName: model.NameOf(u)}
	return &Object{spec: &spec{
		ObjectMeta: model.ObjectMeta{Ref: ref, UID: string(u.GetUID())},
		thirdParty: &thirdPartyPolicy{
			apiGroup:    kind.Group,
			description: ref.String() + ", which is set aside",
			targets:     make([]thirdPartyTarget, 1), // one empty target, which matches every object
		},
	}}
}

// closeRules returns a version of a route whose rules fail all their requests.
func closeRules(route routeSpec) *routeSpec {
	route.rules = model.QuarantinedRules(route.rules)
	route.findings = new(findings)
	route.expanding = nil
	for i := range route.rules {
		rule := &route.rules[i]
		failure := problemf(v1.RouteReasonUnsupportedValue, "%s", rule.Problem)
		route.findings.droppedRules.add(ruleProblem(i, rule, failure))
	}
	return &route
}

// Failure describes a panic while an object was resolved.
type Failure struct {
	Object *model.ObjectMeta
	Panic  *guard.PanicError
	Closed bool // the object is a route that fails closed; otherwise it is missing from the snapshot
}

// commitClosedRoute writes a version of a protected route that fails closed to the snapshot. It returns false for any
// other object, and if that panics too.
func (j *resolveJob) commitClosedRoute() bool {
	if j.deleted || j.route == nil || !slices.ContainsFunc(j.route.rules, model.RouteRule.IsProtected) {
		return false
	}

	// Keep the real version in the Graph, so that the next change tries it again.
	original := j.Object
	defer func() { j.Object = original }()

	j.Object = original.FailClosed()
	return guard.Run(func() { j.run(true) }) == nil
}
