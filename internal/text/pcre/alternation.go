package pcre

import "strings"

// MayHaveTopLevelAlternation reports whether a regular expression may have a "|" outside of all groups, as in "/a|/b".
// The matches of such an expression need not share a prefix. expr need not be valid.
func MayHaveTopLevelAlternation(expr string) bool {
	if strings.ContainsAny(expr, `[\#`) { // these can make a parenthesis literal, as in `\(` or `[(]`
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

	// If a parenthesis is missing, it is unknown where its group was meant to end.
	return depth != 0 && strings.Contains(expr, "|")
}
