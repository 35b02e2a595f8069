package model

import (
	"slices"
	"strings"
)

// Selector is a label selector. An object must meet all its requirements, so an empty Selector selects every object.
type Selector []Requirement

// Requirement matches objects whose label Key has one of Values, or any value if Values is empty. Not inverts the
// result, so that objects without the label match too.
type Requirement struct {
	Key    string   `json:"Key"`
	Values []string `json:"Values"`
	Not    bool     `json:"Not"`
}

// Matches reports whether an object with these labels is selected.
func (s Selector) Matches(labels map[string]string) bool {
	for _, r := range s {
		value, hasLabel := labels[r.Key]
		matches := hasLabel && (len(r.Values) == 0 || slices.Contains(r.Values, value))
		// With Not, a match is a failure. Without it, a mismatch is.
		if matches == r.Not {
			return false
		}
	}
	return true
}

// String formats the selector in the syntax of kubectl's --selector flag.
func (s Selector) String() string {
	if len(s) == 0 {
		return "everything"
	}

	terms := make([]string, len(s))
	for i, r := range s {
		switch {
		case len(r.Values) == 0 && r.Not:
			terms[i] = "!" + r.Key
		case len(r.Values) == 0:
			terms[i] = r.Key
		case len(r.Values) == 1 && r.Not:
			terms[i] = r.Key + "!=" + r.Values[0]
		case len(r.Values) == 1:
			terms[i] = r.Key + "=" + r.Values[0]
		case r.Not:
			terms[i] = r.Key + " notin (" + strings.Join(r.Values, ",") + ")"
		default:
			terms[i] = r.Key + " in (" + strings.Join(r.Values, ",") + ")"
		}
	}
	return strings.Join(terms, ",")
}

// Selectors is a list of alternative selectors. An object is selected if any of them selects it, or if the list is
// empty.
type Selectors []Selector

// Match reports whether an object with these labels is selected.
func (ss Selectors) Match(labels map[string]string) bool {
	return len(ss) == 0 || slices.ContainsFunc(ss, func(s Selector) bool { return s.Matches(labels) })
}

func (ss Selectors) String() string { return strings.Join(Strings(ss), " or ") }
