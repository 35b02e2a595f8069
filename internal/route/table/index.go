package table

import (
	"slices"

	"minato/internal/model"
)

// Rules are the rules of a host, in the order that their compiler has chosen. The first one that matches gets a
// request. The zero value has none.
type Rules struct {
	all   []*Rule
	index *index // nil if there are so few that trying all is faster
}

// index has the positions of rules, each list in ascending order.
type index struct {
	byPath  map[string][]int // by Match.Path, which begins every path that the rule matches
	lengths []int            // of the keys of byPath, ascending
	regex   []int
}

// maxUnindexed is the largest number of rules without an index. It also saves most hosts the memory of a map.
const maxUnindexed = 8

// NewRules keeps rules in their order. The caller must not change them afterwards.
func NewRules(ordered ...*Rule) Rules {
	if len(ordered) <= maxUnindexed {
		return Rules{all: ordered}
	}

	x := &index{byPath: map[string][]int{}}
	for at, r := range ordered {
		if r.Type == model.PathRegex {
			x.regex = append(x.regex, at)
			continue
		}
		x.byPath[r.Path] = append(x.byPath[r.Path], at)
		if n, known := slices.BinarySearch(x.lengths, len(r.Path)); !known {
			x.lengths = slices.Insert(x.lengths, n, len(r.Path))
		}
	}
	return Rules{ordered, x}
}

// All returns the rules in their order. The caller must not change the slice.
func (r Rules) All() []*Rule { return slices.Clip(r.all) }

// FirstMatch returns the first rule that matches a request; nil if there is none.
func (r Rules) FirstMatch(path string, value Variables) *Rule {
	if r.index == nil {
		for _, rule := range r.all {
			if rule.Matches(path, value) {
				return rule
			}
		}
		return nil
	}

	best := len(r.all)
	try := func(positions []int) {
		for _, at := range positions {
			if at >= best || r.all[at].Matches(path, value) {
				best = min(best, at)
				return
			}
		}
	}

	for _, n := range r.index.lengths {
		if n > len(path) {
			break
		}
		try(r.index.byPath[path[:n]])
	}

	try(r.index.regex)
	if best == len(r.all) {
		return nil
	}
	return r.all[best]
}
