package table

import (
	"regexp/syntax"
	"slices"
	"strings"

	"minato/internal/model"
)

const (
	arbitraryChar    = '!'    // stands for any character; rules hardly ever name it
	arbitrarySubpath = "/!/!" // stands for everything below a path
	maxSamples       = 8
	maxSampleLength  = 256
)

// samplePaths returns a few typical paths of the rule. Each is as general as possible, so "/api" gives "/api/!/!".
func (r *Rule) samplePaths() []string {
	if r.WasExact {
		return []string{r.OriginalPath}
	}

	roots := []string{r.Path}
	if r.Type == model.PathRegex {
		tree, _ := syntax.Parse(r.Regexp.String(), syntax.Perl) // it has been compiled, so it is valid
		roots = sampleMatches(tree)
	}

	var samples []string
	for _, root := range roots {
		sample := "/" + strings.TrimPrefix(root, "/")
		subpath := strings.TrimSuffix(sample, "/") + arbitrarySubpath
		if len(sample) > maxSampleLength {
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
