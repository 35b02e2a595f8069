package change

import (
	"regexp"
	"testing"
)

func TestHostSuffix(t *testing.T) {
	for expression, want := range map[string]string{
		`^.+\.a\.test$`:     ".a.test",
		`^.+\.a\.test`:      "",
		`(?i)^.+\.a\.test$`: "",
		`^a\.test$|b$`:      "",
		`^.+\.tests?$`:      "",
		`$`:                 "",
	} {
		if got := (match{hostRegexp: regexp.MustCompile(expression)}).hostSuffix(); got != want {
			t.Errorf("%s: got %q, want %q", expression, got, want)
		}
	}
}
