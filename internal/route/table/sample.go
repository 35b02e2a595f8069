package table

import (
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/text/regexsize"
)

const (
	arbitraryChar    = '!'    // stands for any character; rules hardly ever name it
	arbitrarySubpath = "/!/!" // stands for everything below a path
	maxSamples       = 32
	maxSampleLength  = 256
)

// samplePaths returns a few typical paths of the rule. Each is as general as possible, so "/api" gives "/api/!/!".
// cost is that of its expression. It returns fewer paths if the budget is used up.
func (r *Rule) samplePaths(cost regexsize.Cost, budget *workBudget) []string {
	if r.WasExact {
		return []string{r.OriginalPath}
	}

	roots := []string{r.Path}
	if r.Type == model.PathRegex {
		roots = sampleMatches(r.syntaxTree())
	}

	var samples []string
	for _, root := range roots {
		sample := "/" + strings.TrimPrefix(root, "/")
		subpath := strings.TrimSuffix(sample, "/") + arbitrarySubpath
		if len(sample) > maxSampleLength || !budget.spend(cost.Work(subpath)) {
			continue
		}
		if r.mayMatchPath(subpath) {
			sample = subpath
		}
		if !slices.Contains(samples, sample) {
			samples = append(samples, sample)
		}
	}
	return samples
}

// lookAround matches a look-ahead or look-behind that has at most one level of groups inside.
var lookAround = regexp.MustCompile(`\(\?<?[!=]([^()]|\([^()]*\))*\)`)

// syntaxTree parses the rule's expression. Of a backtracking expression, it keeps as much as RE2 understands.
func (m *Match) syntaxTree() *syntax.Regexp {
	if m.BacktrackingRegexp != nil {
		if tree, err := syntax.Parse(lookAround.ReplaceAllString(m.Path, ""), syntax.Perl); err == nil {
			return tree
		}
	}

	tree, _ := syntax.Parse(m.Regexp.String(), syntax.Perl) // it has been compiled, so it is valid
	return tree
}

// mayMatchPath is like MatchesPath, but tries only the quick filter of a backtracking expression.
func (m *Match) mayMatchPath(path string) bool {
	quick := *m
	quick.BacktrackingRegexp = nil
	return quick.MatchesPath(path)
}

// sampleMatches returns short strings that match a parsed regular expression, one for each of its first alternatives.
// It omits all optional parts.
func sampleMatches(node *syntax.Regexp) []string {
	switch node.Op {
	case syntax.OpLiteral:
		if node.Flags&syntax.FoldCase != 0 {
			return []string{strings.ToLower(string(node.Rune))}
		}
		return []string{string(node.Rune)}
	case syntax.OpCharClass:
		return []string{sampleChar(node.Rune)}
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		return []string{string(arbitraryChar)}
	case syntax.OpCapture, syntax.OpPlus:
		return sampleMatches(node.Sub[0])
	case syntax.OpRepeat:
		return []string{strings.Repeat(sampleMatches(node.Sub[0])[0], node.Min)}
	case syntax.OpAlternate:
		var samples []string
		for _, sub := range node.Sub {
			samples = append(samples, sampleMatches(sub)...)
		}
		return samples[:min(len(samples), maxSamples)]
	case syntax.OpConcat:
		samples := []string{""}
		for _, sub := range node.Sub {
			samples = concatSamples(samples, sampleMatches(sub))
		}
		return samples
	}
	return []string{""}
}

func concatSamples(heads, tails []string) (samples []string) {
	for _, tail := range tails {
		for _, head := range heads {
			sample := head + tail
			samples = append(samples, sample[:min(len(sample), maxSampleLength+1)]) // samplePaths drops such a sample
		}
	}
	return samples[:min(len(samples), maxSamples)]
}

// sampleChar returns a character of a class, which is given as pairs of its ranges' first and last characters.
func sampleChar(ranges []rune) (char string) {
	for pair := range slices.Chunk(ranges, 2) {
		low, high := pair[0], pair[1]
		if low <= arbitraryChar && arbitraryChar <= high {
			return string(arbitraryChar)
		}
		if char == "" || low <= 'z' {
			char = string(min(high, max(low, 'z'))) // as close to 'z' as possible, which is not a separator
		}
	}
	return char
}
