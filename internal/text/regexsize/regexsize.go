// Package regexsize estimates the cost of a regular expression before it is compiled.
package regexsize

import (
	"regexp"
	"regexp/syntax"
	"strings"
)

// MaxPerObject is the largest allowed sum of Estimate over all regular expressions of one API object.
const MaxPerObject = 500_000

// MaxAnnotationExpansion is the largest allowed sum of Expansion over the expressions in one annotation.
const MaxAnnotationExpansion = 10_000

// MaxNamespaceExpansion is the largest allowed sum of Expansion over the routes of one namespace, and over its
// Ingresses. That many steps take about 25 MB. QuotaReason explains the limit to users.
const (
	MaxNamespaceExpansion = 100_000
	QuotaReason           = "counted repetitions such as {100} and Unicode classes may add at most 100,000 steps to " +
		"the regular expressions of a namespace, and older objects come first"
)

// wideRangeRE matches the end of a range that goes beyond ASCII.
var wideRangeRE = regexp.MustCompile(`-\\x\{|-[^\x00-\x7f]`)

// countWideClasses counts the character classes that may go beyond ASCII, such as \pL. Each takes milliseconds to
// parse.
func countWideClasses(expression string) int {
	_, afterBracket, _ := strings.Cut(expression, "[") // before it, as in "/wir-über-uns", a hyphen forms no range
	ranges := wideRangeRE.FindAllStringIndex(afterBracket, -1)
	return len(ranges) + strings.Count(expression, `\p`) + strings.Count(expression, `\P`)
}

// Estimate returns roughly how many instructions a regular expression compiles to.
func Estimate(expression string) int {
	const wideClassSize = 2000
	size := wideClassSize * countWideClasses(expression)
	// Without a repetition such as {100}, the length of the text is a good enough estimate.
	if size > MaxPerObject || !strings.Contains(expression, "{") {
		return size + len(expression)
	}

	parsed, err := syntax.Parse(expression, syntax.Perl)
	if err != nil {
		return size + len(expression)
	}
	return size + countInstructions(parsed)
}

// Expansion returns how many instructions a regular expression has beyond the length of its text. Only counted
// repetitions and Unicode classes add any.
func Expansion(expression string) int { return max(0, Estimate(expression)-len(expression)) }

// countInstructions estimates the size of the compiled program for r. It returns at most Max+1, so that nested
// repetitions cannot overflow.
func countInstructions(r *syntax.Regexp) int {
	n := 1
	if r.Op == syntax.OpLiteral {
		n = len(r.Rune)
	}
	if r.Op == syntax.OpCharClass {
		n += len(r.Rune) / 16 // package regexp may copy the class's ranges for each repetition
	}

	for _, sub := range r.Sub {
		n += countInstructions(sub)
	}

	if r.Op == syntax.OpRepeat {
		n *= max(1, r.Min, r.Max) // x{2,100} compiles to 100 copies of x; r.Max is -1 for x{2,}
	}
	return min(n, MaxPerObject+1)
}
