package regexsize

import (
	"strings"
	"testing"
)

func TestOnlyRepetitionsAndWideClassesExpand(t *testing.T) {
	for expression, want := range map[string]int{
		"/api/(.*)":      0,
		"/{id}":          0,
		"a{2}":           0,
		"a{1000}":        1993,
		"(a{30}){30}":    1849,
		"/wir-über-uns":  0,
		"[a-ü]":          2000,
		`\pL`:            2000,
		"(?!x)[a-z]{99}": 0, // the backtracking matcher does not expand it
	} {
		if got := Expansion(expression); got != want {
			t.Errorf("%s: got %d, want %d", expression, got, want)
		}
	}
}

func TestATextWithAnotherPrefixCostsAlmostNothing(t *testing.T) {
	tail := strings.Repeat("x", 999)
	for _, c := range []struct {
		expression, text string
		isCheap          bool
	}{
		{`^(?:/api/.*x.*)$`, "/app/", true},
		{`(?i)^(/api)/.*x.*`, "/app/", true},
		{`(?i)^/api/.*x.*`, "/API/", false},
		{`(?i)^/kit/.*x.*`, "/\u212Ait/", false}, // the Kelvin sign folds to k
		{`/api/.*x.*`, "/app/", false},
		{`^/api|.*x.*`, "/app/", false},
		{`^(/api)?.*x.*`, "/app/", false},
	} {
		if got := CostOf(c.expression).Work(c.text + tail); (got < len(tail)) != c.isCheap {
			t.Errorf("%+v: the work is %d", c, got)
		}
	}
}
