package gateway_test

import (
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/source"
)

func TestANamespaceHasRoomForOnlyItsOldestLargeExpressions(t *testing.T) {
	edge := gateway("edge", "{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}")
	route := func(name, expression, filters string) string {
		return object("HTTPRoute", name, "parentRefs: [{name: edge, namespace: default}], rules: [{filters: ["+filters+
			"], matches: [{path: {type: RegularExpression, value: '"+expression+"'}}]}]")
	}
	large := "/admin/" + strings.Repeat("a{1000}", 30)
	const protected = "{type: ExtensionRef, extensionRef: {group: '', kind: ConfigMap, name: office}}"
	documents := []string{class, edge, core("ConfigMap", "office", "data: {allowlist-source-range: 192.0.2.0/24}"),
		route("young@2022", large, ""), route("protected@2022", large, protected), route("other/young@2022", large, ""),
		route("small@2023", "/[0-9a-f]{32}", ""), route("old@2021", large, "")}

	// describe says whether a route has its own expression, has a wider one that fails, or matches nothing.
	describe := func(s *model.Snapshot, namespace, name string) string {
		ref := model.ObjectRef{Kind: model.KindHTTPRoute, ObjectName: model.ObjectName{Namespace: namespace, Name: name}}
		r := s.GatewayAPI.Route(ref)
		accepted, _ := r.Parents[0].Conditions.Get(model.Accepted)
		switch rule := r.Rules[0]; {
		case rule.Problem == "" && accepted.True && rule.Matches[0].Regexp != nil:
			return "served"
		case accepted.True || !strings.Contains(accepted.Message, "100,000 steps"):
			return "unexplained: " + accepted.Message
		case len(rule.Matches) > 0 && rule.Matches[0].Regexp.MatchString("/admin/a"):
			return "closed"
		}
		return "refused"
	}
	describeAll := func(s *model.Snapshot) string {
		return strings.Join([]string{describe(s, "default", "young"), describe(s, "default", "protected"),
			describe(s, "other", "young"), describe(s, "default", "small")}, " ")
	}

	b := source.NewBuilder()
	s := fill(t, b, documents...)
	if got := describe(s, "default", "old") + " " + describeAll(s); got != "served refused closed served served" {
		t.Errorf("got %s", got)
	}

	// Of two routes with the same age, the first by name gets the room.
	s = fill(t, b, documents[:len(documents)-1]...)
	if got := describeAll(s); got != "refused served served served" {
		t.Errorf("after the oldest route is deleted: %s", got)
	}
}
