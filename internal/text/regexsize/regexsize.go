// Package regexsize estimates the cost of a regular expression before it is compiled.
package regexsize

import (
	"regexp"
	"regexp/syntax"
	"strings"
)

// Max is the limit for all regular expressions of one API object.
const Max = 500_000

// wideClassRE matches the classes of characters that take milliseconds to parse, because they reach beyond ASCII.
var wideClassRE = regexp.MustCompile(`\\[pP]|-\\x\{|-[^\x00-\x7f]`)

// Estimate returns the approximate number of instructions of an expression, with its repetitions expanded.
func Estimate(expression string) int {
	const wideClassSize = 2000
	size := wideClassSize * len(wideClassRE.FindAllStringIndex(expression, -1))
	// Only a repetition such as {100} makes the program much larger than the text, so skip parsing if there is none.
	if size > Max || !strings.Contains(expression, "{") {
		return size + len(expression)
	}

	parsed, err := syntax.Parse(expression, syntax.Perl)
	if err != nil {
		return size + len(expression)
	}
	return size + countInstructions(parsed)
}

// countInstructions estimates the size of the compiled program for r. It returns at most Max+1, so that nested
// repetitions cannot overflow.
func countInstructions(r *syntax.Regexp) int {
	n := 1
	if r.Op == syntax.OpLiteral {
		n = len(r.Rune)
	}
	if r.Op == syntax.OpCharClass {
		n += len(r.Rune) / 16 // the matcher for short anchored expressions copies the class for each repetition
	}

	for _, sub := range r.Sub {
		n += countInstructions(sub)
	}

	if r.Op == syntax.OpRepeat {
		n *= max(1, r.Min, r.Max) // x{2,100} compiles to 100 copies of x; r.Max is -1 for x{2,}
	}
	return min(n, Max+1)
}
