package gateway_test

import (
	"slices"
	"strings"
	"testing"

	"minato/internal/model"
	"minato/internal/source"
)

func TestAChangeRenewsOnlyWhatDependsOnIt(t *testing.T) {
	base := []string{class, secret(t, "cert"), gateway("edge", http+","+https), service("web", "{port: 80}"),
		object("HTTPRoute", "a", onEdge+", rules: [{"+toWeb+"}]"), object("HTTPRoute", "b", onEdge)}
	withStatus := strings.Replace(base[4], "spec:",
		"status: {parents: [{parentRef: {name: edge}, controllerName: x.test/y}]}, spec:", 1)
	for _, c := range []struct {
		name     string
		at       int
		document string
		want     string
	}{
		{"a certificate", 1, secret(t, "cert"), "edge"},
		{"a Service", 3, service("web", "{port: 81}"), "a"},
		{"a status", 4, withStatus, ""},
		{"a route", 5, object("HTTPRoute", "c", onEdge), "b c"},
	} {
		got, isNew := changedGateways(t, base, c.at, c.document)
		if strings.Join(got, " ") != c.want || !isNew {
			t.Errorf("%s renews %q, want %q in a new snapshot", c.name, got, c.want)
		}
	}
}

// changedGateways replaces base[at] with a document. It returns the names of the Gateway parts that change, and whether
// the snapshot is new.
func changedGateways(t *testing.T, base []string, at int, document string) (names []string, isNew bool) {
	t.Helper()
	b := source.NewBuilder()
	before := fill(t, b, base...)

	documents := slices.Clone(base)
	documents[at] = document
	for _, part := range model.ChangedParts(before, fill(t, b, documents...)) {
		if part.Kind == model.GatewayPart {
			names = append(names, part.Name.Name)
		}
	}
	return names, b.Current() != before
}
