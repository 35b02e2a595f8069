package pcre

import "testing"

func TestAlternativesCountUnlessTheyAreCertainlyInAGroup(t *testing.T) {
	for expr, want := range map[string]bool{
		`/a(?=x)`:              false,
		`/a(`:                  false,
		`/(a|b)(?=x)`:          false,
		`/a|/b(?=x)`:           true,
		`/admin(/.*|/staff/.*`: true,
		`/a\(|/b\)`:            true,
	} {
		if got := MayHaveTopLevelAlternation(expr); got != want {
			t.Errorf("%s: got %t, want %t", expr, got, want)
		}
	}
}
