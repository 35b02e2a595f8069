package model

import (
	"slices"
	"strings"
)

// Selector selects objects by their labels. All requirements must hold; without any, it selects every object.
type Selector []Requirement

// Requirement demands a label with one of Values, or with any value if there are none. With Not, it demands the
// opposite, which also holds for objects without the label.
type Requirement struct {
	Key    string   `json:"Key"`
	Values []string `json:"Values"`
	Not    bool     `json:"Not"`
}

// Matches reports whether an object with these labels is selected.
func (s Selector) Matches(labels map[string]string) bool {
	for _, r := range s {
		v, found := labels[r.Key]
		if (found && (len(r.Values) == 0 || slices.Contains(r.Values, v))) == r.Not {
			return false
		}
	}
	return true
}

// String writes the selector as kubectl's flag --selector reads it.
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

// Selectors are alternatives: an object is selected if one of them selects it, or if there are none.
type Selectors []Selector

// Match reports whether an object with these labels is selected.
func (ss Selectors) Match(labels map[string]string) bool {
	return len(ss) == 0 || slices.ContainsFunc(ss, func(s Selector) bool { return s.Matches(labels) })
}

func (ss Selectors) String() string { return strings.Join(Strings(ss), " or ") }
