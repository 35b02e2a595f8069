package ingress

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// ruleSet has the rules of one host.
type ruleSet struct {
	passthrough *ruleBuilder
	paths       []*ruleBuilder
	defaultRule *ruleBuilder // for the requests that match none of paths
	serverBlock *table.Rule  // see table.Host.Server
	unmatched   *ruleBuilder
	security    *model.HostTLS

	pathsByMatch map[matchKey]*ruleBuilder // paths
	hasRegex     bool                      // some of paths are regular expressions
	sorted       bool
}

// matchKey is equal for rules that are for the same requests.
type matchKey struct {
	pathType         model.PathType
	path, conditions string
}

func newMatchKey(m table.Match) matchKey {
	key := matchKey{pathType: m.Type, path: m.Path}
	if len(m.Conditions) > 0 {
		key.conditions = fmt.Sprint(m.Conditions)
	}
	return key
}

// add adds the rule for a path. If there is one for the same requests already, add returns it, and changes nothing.
func (s *ruleSet) add(r *ruleBuilder) (have *ruleBuilder) {
	if have := s.ruleWithMatch(r.Match); have != nil {
		return have
	}
	if s.pathsByMatch == nil {
		s.pathsByMatch = map[matchKey]*ruleBuilder{}
	}
	s.pathsByMatch[newMatchKey(r.Match)] = r
	s.paths = append(s.paths, r)
	s.sorted = false
	s.hasRegex = s.hasRegex || r.Type == model.PathRegex
	return nil
}

// ruleWithMatch returns the rule for exactly these requests; nil if there is none.
func (s *ruleSet) ruleWithMatch(m table.Match) *ruleBuilder { return s.pathsByMatch[newMatchKey(m)] }

// sortedPaths returns paths in the order in which they are tried.
func (s *ruleSet) sortedPaths() []*ruleBuilder {
	if !s.sorted {
		slices.SortStableFunc(s.paths, comparePrecedence)
		s.sorted = true
	}
	return s.paths
}

// allRules returns all rules in the order in which they are tried.
func (s *ruleSet) allRules() []*ruleBuilder {
	all := slices.Concat([]*ruleBuilder{s.passthrough}, s.sortedPaths(), []*ruleBuilder{s.defaultRule})
	return slices.DeleteFunc(all, func(r *ruleBuilder) bool { return r == nil })
}

// lookupPath returns the rule for a plain request to a path, or nil. It skips expressions that backtrack, because they would
// slow down planning.
func (s *ruleSet) lookupPath(path string) *ruleBuilder {
	for _, r := range s.sortedPaths() {
		if r.Backtracking == nil && r.Matches(path, table.DefaultVariables) {
			return r
		}
	}
	return s.defaultRule
}

// comparePrecedence orders the rules of a host: regular expressions as ingress-nginx does, then exact paths, then the longest
// beginning. Among rules for the same path, those with conditions come first.
func comparePrecedence(a, b *ruleBuilder) int {
	first := func(kind model.PathType) int { return model.CompareBool(b.Type == kind, a.Type == kind) }
	conditions := model.CompareBool(len(b.Conditions) > 0, len(a.Conditions) > 0)
	if a.Type == model.PathRegex && b.Type == model.PathRegex {
		return cmp.Or(compareNginxPaths(a.OriginalPath, b.OriginalPath), conditions)
	}
	return cmp.Or(first(model.PathRegex), first(model.PathExact), cmp.Compare(len(b.Path), len(a.Path)),
		cmp.Compare(a.Path, b.Path), cmp.Compare(a.Type, b.Type), conditions)
}

// compareNginxPaths orders paths as ingress-nginx writes them into a server block: the longest first.
func compareNginxPaths(a, b string) int {
	return cmp.Or(cmp.Compare(len(b), len(a)), cmp.Compare(b, a))
}
