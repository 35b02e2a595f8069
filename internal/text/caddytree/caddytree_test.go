package caddytree

import (
	"fmt"
	"strings"
	"testing"
)

// text writes lines in one form, whatever their layout was.
func text(lines []*Line) string {
	var out []string
	for _, l := range lines {
		s := strings.Join(l.Words, ",")
		if len(l.Block) > 0 {
			s += "{" + text(l.Block) + "}"
		}
		out = append(out, s)
	}
	return strings.Join(out, " ")
}

func TestLayoutsThatCoreDNSAccepts(t *testing.T) {
	files := map[string]string{"a.override": "\ufefflog\r\n", "b.server": "b {\n import s\n}",
		"nested": "import *.override"}
	for in, want := range map[string]string{
		"\ufeff.:53 {\r\n\tlog\r\n}\r\n":        ".:53{log}",
		".:53\n\n{\n log\n}":                    ".:53{log}",
		".:53\nlog\nerrors":                     ".:53{log errors}",
		"a, b,\n c {\n log\n} d { errors\n}":    "a,b,c{log} d{errors}",
		". {\n hosts {\n ::1 nas#disk {\n }\n}": ".{hosts{::1,nas}}",
		". {\n log \"a # \\\"b\nc\" d\n}":       ".{log,a # \"b\nc,d}",
		". {\n forward { policy random }\n}":    ".{forward{policy,random}}",
		". {\n log\n}\n}":                       ".{log}",
		". {\n cache {\n }":                     ".{cache}",
		". {\n log {$HOME}\n}":                  ".{log,{$HOME}}",
		". {\n import /etc/hostname\n}":         ".",
		". {\n import x/nested\n errors\n}":     ".{log errors}",
		"(s) {\n cache\n}\n. {\n import s\n}":   ".{cache} b{cache}",
		"(s) {\n log\n}\nimport x/*.server":     "b{log}",
	} {
		if !strings.Contains(in, "(s)") {
			want += " b"
		}
		if tree, err := Parse(in, files); err != nil {
			t.Errorf("%q: %v", in, err)
		} else if got := text(tree.Servers); got != want {
			t.Errorf("%q: got %q, want %q", in, got, want)
		}
	}
}

func TestErrorsNameTheirLine(t *testing.T) {
	doubling := "(s0) {\n log\n}\n"
	for i := range 40 {
		doubling += fmt.Sprintf("(s%d) {\n import s%d\n import s%[2]d\n}\n", i+1, i)
	}
	for in, want := range map[string]string{
		". {\n hosts\n {\n ::1 a\n }\n}":        "Corefile, line 3: unexpected {",
		". { log }":                             "line 1: unexpected }",
		". {\n cache {\n } log\n}":              `line 3: unexpected "log"`,
		"a, {\n}":                               "line 1: a zone must follow the comma",
		"a , b {\n}":                            "line 1: a comma must be",
		"{\n log\n}":                            "line 1: this server block has no zone",
		". {\n import a b\n}":                   "line 2: import needs one",
		". {\n import [\n}":                     "line 2: import [: syntax error",
		"(s) {\n}\n(s) {\n}":                    "line 3: there is already a snippet s",
		"(s) {\n log\n":                         "line 1: this { is never closed",
		". {\n import self\n}":                  "self, line 1: import self: there are more than",
		doubling + ". {\n import s40\n}":        "there are more than",
		". {\n" + strings.Repeat("a {\n", 1000): "blocks are nested",
	} {
		if _, err := Parse(in, map[string]string{"self": "import self"}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.40q: error %v, want %q", in, err, want)
		}
	}
}
