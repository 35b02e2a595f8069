package layout

import (
	"strings"
	"testing"
)

func printed(t *testing.T, width int, add func(*Lines)) string {
	t.Helper()
	l := Lines{Layout: Layout{Width: width}}
	add(&l)
	var b strings.Builder
	if err := l.Flush(&b); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func TestLinesAreWrappedToTheWidth(t *testing.T) {
	for _, tt := range []struct {
		name  string
		width int
		texts []string
		want  string
	}{
		{"a pipe has no width", 0, []string{"one two three four five", "six"}, "try  one two three four five\n     six\n"},
		{"a full line", 18, []string{"one two three"}, "try  one two three\n"},
		{"one column less", 17, []string{"one two three"}, "try  one two\n     three\n"},
		{"the items of a list stay apart", 17, []string{"one two three", "four five six"},
			"try  one two\n       three\n     four five\n       six\n"},
		{"spaces that align stay", 17, []string{" 50%  a b"}, "try   50%  a b\n"},
		{"a command stays whole", 22, []string{"run `get pods -A`, then"}, "try  run\n     `get pods -A`,\n     then\n"},
		{"a long command moves left", 16, []string{"run `get pods -A` now"}, "try  run\n   `get pods -A`\n     now\n"},
		{"a longer one overflows", 10, []string{"run `get pods -A`"}, "try  run\n  `get pods -A`\n"},
		{"a single backtick is a letter", 12, []string{"a `b c d e"}, "try  a `b c\n     d e\n"},
		{"wide characters count twice", 13, []string{"港町 港町"}, "try  港町\n     港町\n"},
		{"Japanese needs no spaces", 12, []string{"みなとのまちです"}, "try  みなと\n     のまち\n     です\n"},
		{"accents take no column", 10, []string{"e\u0301e\u0301 ab"}, "try  e\u0301e\u0301 ab\n"},
		{"a line feed starts no label", 0, []string{"a\nverdict  b"}, "try  a\n     verdict  b\n"},
		{"escapes are measured", 13, []string{"a\x1b[2J b"}, "try  a\\x1b[2J\n     b\n"},
		{"narrower than the label", 1, []string{"a b"}, "try  a\n  b\n"},
	} {
		if got := printed(t, tt.width, func(l *Lines) { l.Add("try", tt.texts...) }); got != tt.want {
			t.Errorf("%s: got\n%swant\n%s", tt.name, got, tt.want)
		}
	}
}

func TestWrappingLosesNothing(t *testing.T) {
	const text = "selector app=港 matches no pod:  `kubectl -n shop get pods --show-labels` lists them, すべてのラベルとともに"
	for width := 45; width <= 120; width++ {
		got := printed(t, width, func(l *Lines) { l.Add("try", text) })
		if strings.Join(strings.Fields(got), "") != "try"+strings.Join(strings.Fields(text), "") ||
			!strings.Contains(got, "`kubectl -n shop get pods --show-labels`") {
			t.Errorf("%d columns:\n%s", width, got)
		}
		for line := range strings.SplitSeq(got, "\n") {
			if Width(line) > width {
				t.Errorf("%q is wider than %d columns", line, width)
			}
		}
	}
}

func TestWrapIndentsBelowThePrefix(t *testing.T) {
	if got, want := Wrap("probe: ", "one\a two", 13), "probe: one\\a\n       two"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestVerbatimTextIsNotWrapped(t *testing.T) {
	got := printed(t, 10, func(l *Lines) {
		l.Add("a", "b")
		l.AddVerbatim("")
		l.AddVerbatim("spec:\n  ports: [{port: 80}]\a\n")
		l.Add("long", "c")
	})
	if want := "a     b\n\nspec:\n  ports: [{port: 80}]\\a\nlong  c\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestTheFirstTextThatFitsIsChosen(t *testing.T) {
	for width, want := range map[int]string{0: "to  a, b and c\n", 14: "to  a, b and c\n", 13: "to  3 pods\n",
		8: "to  3\n    pods\n"} {
		if got := printed(t, width, func(l *Lines) { l.AddFirstFit("to", "a, b and c", "3 pods") }); got != want {
			t.Errorf("%d columns: got %q, want %q", width, got, want)
		}
	}
}

func TestControlCharactersAreEscaped(t *testing.T) {
	for text, want := range map[string]string{
		"\x1b]0;title\a": `\x1b]0;title\a`, "a\rb\x00\x7f": `a\rb\x00\x7f`, "\u009b2J": `\u009b2J`, "\x9b2J": `\x9b2J`,
		"a\u202eb\u2028": `a\u202eb\u2028`, "a\tb\n": "a b\n", `港 "é" \d ` + "\ufffd": `港 "é" \d ` + "\ufffd",
	} {
		if got := Escape(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
