package regexsize

import (
	"regexp/syntax"
	"unicode"
	"unicode/utf8"
)

// Cost bounds the work of matching a regular expression. The zero value is that of no expression.
type Cost struct {
	Steps  int    // see Estimate
	Prefix string // every match starts with this text, ignoring case
}

// CostOf returns the Cost of an expression in the syntax of package regexp.
func CostOf(expression string) Cost {
	cost := Cost{Steps: Estimate(expression)}
	parsed, err := syntax.Parse(expression, syntax.Perl)
	if err != nil || parsed.Op != syntax.OpConcat || parsed.Sub[0].Op != syntax.OpBeginText {
		return cost
	}

	first := parsed.Sub[1]
	for first.Op == syntax.OpCapture || first.Op == syntax.OpConcat {
		first = first.Sub[0]
	}
	if first.Op == syntax.OpLiteral {
		cost.Prefix = string(first.Rune)
	}
	return cost
}

// Work returns how many steps matching text takes at most. Each byte can keep every instruction busy.
func (c Cost) Work(text string) int {
	if c.Excludes(text) {
		return 1
	}
	return c.Steps * (len(text) + 1)
}

// Excludes reports whether the expression is certain to match nothing that starts with text.
func (c Cost) Excludes(text string) bool {
	for i := range min(len(c.Prefix), len(text)) {
		want, got := rune(c.Prefix[i]), rune(text[i])
		if want >= utf8.RuneSelf || got >= utf8.RuneSelf {
			return false // case folding can change the length of such a character
		}
		if unicode.ToLower(want) != unicode.ToLower(got) {
			return true
		}
	}
	return false
}
