package table

import (
	"slices"

	"minato/internal/model"
)

// Rules are the rules of a host, in the order that their compiler has chosen. The first one that matches gets a
// request. The zero value has none.
type Rules struct {
	ordered []*Rule
	index   *pathIndex // nil if there are so few that trying all is faster
}

// pathIndex has the positions of rules, each list in ascending order.
type pathIndex struct {
	byPath      map[string][]int // by Match.Path, which begins every path that the rule matches
	pathLengths []int            // of the keys of byPath, ascending
	regexRules  []int
}

// maxUnindexedRules is the largest number of rules without an index. It also saves most hosts the memory of a map.
const maxUnindexedRules = 8

// NewRules keeps rules in their order. The caller must not change them afterwards.
func NewRules(ordered ...*Rule) Rules {
	if len(ordered) <= maxUnindexedRules {
		return Rules{ordered: ordered}
	}

	x := &pathIndex{byPath: map[string][]int{}}
	for at, r := range ordered {
		if r.Type == model.PathRegex {
			x.regexRules = append(x.regexRules, at)
			continue
		}
		x.byPath[r.Path] = append(x.byPath[r.Path], at)
		if n, known := slices.BinarySearch(x.pathLengths, len(r.Path)); !known {
			x.pathLengths = slices.Insert(x.pathLengths, n, len(r.Path))
		}
	}
	return Rules{ordered, x}
}

// All returns the rules in their order. The caller must not change the slice.
func (r Rules) All() []*Rule { return slices.Clip(r.ordered) }

// FirstMatch returns the first rule that matches a request; nil if there is none.
func (r Rules) FirstMatch(path string, vars Variables) *Rule {
	if r.index == nil {
		for _, rule := range r.ordered {
			if rule.Matches(path, vars) {
				return rule
			}
		}
		return nil
	}

	best := len(r.ordered)
	tryRules := func(positions []int) {
		for _, pos := range positions {
			if pos >= best || r.ordered[pos].Matches(path, vars) {
				best = min(best, pos)
				return
			}
		}
	}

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
