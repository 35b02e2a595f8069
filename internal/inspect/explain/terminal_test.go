package explain_test

import (
	"regexp"
	"strings"
	"testing"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/printer"
	"minato/internal/text/layout"
)

var (
	quoted      = regexp.MustCompile("`[^`]*`")
	label       = regexp.MustCompile(`(?m)^\w+( \w+)?  `)
	unbreakable = regexp.MustCompile("^(\\w+( \\w+)?)?  +(`[^`]*`|[^ ])+$")
)

// checkLayouts checks what must hold for every result, in a pipe and on terminals.
func checkLayouts(t *testing.T, r explain.Result) {
	t.Helper()
	yaml := ""
	if n := r.NetworkPolicies; n != nil {
		yaml = n.SuggestedYAML
	}
	for _, l := range []layout.Layout{{}, {Verbose: true}, {Width: 80}, {Width: 40}, {Width: 80, Verbose: true}} {
		var b strings.Builder
		if err := printer.WriteResult(&b, r, l); err != nil {
			t.Fatal(err)
		}
		text, whole := strings.CutSuffix(b.String(), yaml)
		if !whole {
			t.Errorf("%+v: the YAML is not at the end as it was:\n%s", l, &b)
		}
		for line := range strings.SplitSeq(text, "\n") {
			if l.Width > 0 && layout.Width(line) > l.Width && !unbreakable.MatchString(line) {
				t.Errorf("%+v: %q is too wide", l, line)
			}
		}
		for _, command := range quoted.FindAllString(strings.Join(append(r.Advice, r.Fix), " "), -1) {
			if !strings.Contains(text, command) {
				t.Errorf("%+v: %s cannot be copied:\n%s", l, command, text)
			}
		}
		labels := strings.Join(strings.Fields(strings.Join(label.FindAllString(text, 3), " ")), " ")
		if r.Cause != "" && r.Fix != "" && labels != "verdict cause fix" {
			t.Errorf("%+v: the first labels are %s:\n%s", l, labels, text)
		}
	}
}
