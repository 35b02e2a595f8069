package table

import (
	"slices"

	"minato/internal/model"
)

// Rules is the list of a host's rules, in the order chosen by their compiler. The first matching rule handles a
// request. The zero value is an empty list.
type Rules struct {
	ordered []*Rule
	index   *pathIndex   // nil if there are so few rules that trying all of them is faster
	costs   *costIndex   // nil if no rule has a regular expression
	hiding  *hidingIndex // nil unless a regular expression comes before a protected rule
}

// pathIndex finds the rules that may match a path. It stores positions in Rules.ordered, in ascending order.
type pathIndex struct {
	byPath      map[string][]int // rules by their path or path prefix
	pathLengths []int            // the distinct lengths of the keys of byPath, ascending
	regexRules  []int            // rules with a regular expression, which may match any path
}

// maxUnindexedRules is the largest number of rules that are searched linearly. It saves most hosts the memory of a map.
const maxUnindexedRules = 8

// NewRules returns a list of the given rules, in the given order. The caller must not modify them afterwards.
func NewRules(ordered ...*Rule) Rules {
	costs := newCostIndex(ordered)
	return Rules{ordered: ordered, index: newPathIndex(ordered), costs: costs, hiding: newHidingIndex(ordered, costs)}
}

func newPathIndex(ordered []*Rule) *pathIndex {
	if len(ordered) <= maxUnindexedRules {
		return nil
	}

	index := &pathIndex{byPath: map[string][]int{}}
	for pos, rule := range ordered {
		if rule.Type == model.PathRegex {
			index.regexRules = append(index.regexRules, pos)
			continue
		}

		index.byPath[rule.Path] = append(index.byPath[rule.Path], pos)
		if i, found := slices.BinarySearch(index.pathLengths, len(rule.Path)); !found {
			index.pathLengths = slices.Insert(index.pathLengths, i, len(rule.Path))
		}
	}
	return index
}

// All returns the rules in their order. The caller must not change the slice.
func (r Rules) All() []*Rule { return slices.Clip(r.ordered) }

// FirstMatch returns the first rule that matches a request, or nil if none does.
func (r Rules) FirstMatch(path string, vars Variables) *Rule {
	if r.index == nil {
		for _, rule := range r.ordered {
			if rule.Matches(path, vars) {
				return rule
			}
		}
		return nil
	}

	// Find the first matching rule among the candidates from the index. Each candidate list is in rule order, so tryRules
	// stops at its first match, or once it is past the best match so far.
	best := len(r.ordered)
	tryRules := func(positions []int) {
		for _, pos := range positions {
			if pos >= best || r.ordered[pos].Matches(path, vars) {
				best = min(best, pos)
				return
			}
		}
	}

	// The candidates are the rules whose path is a prefix of the request's path, and all regular expressions.
	for _, length := range r.index.pathLengths {
		if length > len(path) {
			break
		}
		tryRules(r.index.byPath[path[:length]])
	}
	tryRules(r.index.regexRules)

	if best == len(r.ordered) {
		return nil
	}
	return r.ordered[best]
}
