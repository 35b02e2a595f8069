package plural_test

import (
	"strings"
	"testing"

	"minato/internal/text/plural"
)

func TestThreeLinesWithOneReasonBecomeOne(t *testing.T) {
	for lines, want := range map[string]string{
		"a: it is not here|b: it is not here":                          "a: it is not here|b: it is not here",
		"a: it is not here|c|b:1: x: it is not here|d: it is not here": "a: it is not here; the same for 2 more|c",
		"a: too short|b: too short|c: too short":                       "a: too short|b: too short|c: too short",
	} {
		if got := strings.Join(plural.CollapseSimilar(strings.Split(lines, "|")), "|"); got != want {
			t.Errorf("%s\ngives %s\nwant  %s", lines, got, want)
		}
	}
}
