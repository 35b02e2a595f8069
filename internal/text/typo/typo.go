// Package typo finds names that are similar to a misspelled one.
package typo

import (
	"slices"
	"strings"
)

// IsSimilar reports whether two different names may be a typo of each other. Their edit distance must be 1, or at most
// 2 for names of more than four letters.
func IsSimilar(a, b string) bool {
	limit := 1
	if min(len(a), len(b)) > 4 {
		limit = 2
	}
	return a != b && abs(len(a)-len(b)) <= limit && editDistance(a, b) <= limit
}

// IsOneEditApart is stricter than IsSimilar. Use it for numbers, because many unrelated numbers look similar.
func IsOneEditApart(a, b string) bool { return editDistance(a, b) == 1 }

// ContainsWords reports whether name contains every dash-separated word of short, in any order. It finds names to which
// a Helm chart has added a release name, a chart name or a role.
func ContainsWords(name, short string) bool {
	words := strings.Split(name, "-")
	return !slices.ContainsFunc(strings.Split(short, "-"), func(word string) bool { return !slices.Contains(words, word) })
}

// Abbreviates reports whether name starts with short, or has a dash-separated word that does. For example, "cart"
// abbreviates "cartservice" and "shop-cartservice". Up to three letters start too many words by chance, so they only
// abbreviate a word that continues with "service".
func Abbreviates(short, name string) bool {
	if len(short) <= 3 {
		short += "service"
	}
	return strings.HasPrefix(name, short) || strings.Contains(name, "-"+short)
}

func abs(n int) int { return max(n, -n) }

// editDistance returns the number of insertions, deletions, substitutions and swaps of adjacent letters that turn a
// into b (Damerau-Levenshtein, optimal string alignment).
func editDistance(a, b string) int {
	// Fill the usual table row by row, and keep only its last three rows. In iteration i, row[j] is the distance between
	// a[:i+1] and b[:j].
	twoRowsUp := make([]int, len(b)+1)
	previousRow := make([]int, len(b)+1)
	row := make([]int, len(b)+1)
	for j := range previousRow {
		previousRow[j] = j
	}

	for i := range len(a) {
		row[0] = i + 1
		for j := range len(b) {
			substitution := previousRow[j]
			if a[i] != b[j] {
				substitution++
			}
			row[j+1] = min(substitution, previousRow[j+1]+1, row[j]+1) // substitute, delete or insert
			if i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j] {
				row[j+1] = min(row[j+1], twoRowsUp[j-1]+1) // swap two adjacent letters
			}
		}
		twoRowsUp, previousRow, row = previousRow, row, twoRowsUp // the oldest row is reused as the next one
	}
	return previousRow[len(b)]
}
