package pcre

import "strings"

// MayHaveTopLevelAlternation reports whether a regular expression may contain a "|" outside of all groups.
// Its matches then have no common prefix. The expression need not be valid.
func MayHaveTopLevelAlternation(expr string) bool {
	if strings.ContainsAny(expr, `[\#`) { // parentheses may then be literal, so they cannot be counted
		return strings.Contains(expr, "|")
	}

	var depth int
	for _, c := range expr {
		switch {
		case c == '(':
			depth++
		case c == ')':
			depth--
		case c == '|' && depth <= 0:
			return true
		}
	}
	return false
}
