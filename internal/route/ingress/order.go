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
	passthrough *rule
	paths       []*rule
	byDefault   *rule       // for the requests that match none of paths
	server      *table.Rule // see table.Host.Server
	unmatched   *rule
	security    *model.HostTLS

	byMatch map[matchKey]*rule // paths
	regex   bool               // some of paths are regular expressions
	sorted  bool
}

// matchKey is equal for rules that are for the same requests.
type matchKey struct {
	kind       model.PathType
	path, when string
}

func keyOf(m table.Match) matchKey {
	key := matchKey{kind: m.Type, path: m.Path}
	if len(m.Conditions) > 0 {
		key.when = fmt.Sprint(m.Conditions)
	}
	return key
}

// add adds the rule for a path. If there is one for the same requests already, add returns it, and changes nothing.
func (s *ruleSet) add(r *rule) (have *rule) {
	if have := s.same(r.Match); have != nil {
		return have
	}
	if s.byMatch == nil {
		s.byMatch = map[matchKey]*rule{}
	}
	s.byMatch[keyOf(r.Match)] = r
	s.paths = append(s.paths, r)
	s.sorted = false
	s.regex = s.regex || r.Type == model.PathRegex
	return nil
}

// same returns the rule for exactly these requests; nil if there is none.
func (s *ruleSet) same(m table.Match) *rule { return s.byMatch[keyOf(m)] }

// sortedPaths returns paths in the order in which they are tried.
func (s *ruleSet) sortedPaths() []*rule {
	if !s.sorted {
		slices.SortStableFunc(s.paths, precedence)
		s.sorted = true
	}
	return s.paths
}

// all returns all rules in the order in which they are tried.
func (s *ruleSet) all() []*rule {
	all := slices.Concat([]*rule{s.passthrough}, s.sortedPaths(), []*rule{s.byDefault})
	return slices.DeleteFunc(all, func(r *rule) bool { return r == nil })
}

// find returns the rule for a plain request to a path, or nil. It skips expressions that backtrack, because they would
// slow down planning.
func (s *ruleSet) find(path string) *rule {
	for _, r := range s.sortedPaths() {
		if r.Backtracking == nil && r.Matches(path, table.DefaultVariables) {
			return r
		}
	}
	return s.byDefault
}

// precedence orders the rules of a host: regular expressions as ingress-nginx does, then exact paths, then the longest
// beginning. Among rules for the same path, those with conditions come first.
func precedence(a, b *rule) int {
	first := func(kind model.PathType) int { return model.CompareBool(b.Type == kind, a.Type == kind) }
	conditions := model.CompareBool(len(b.Conditions) > 0, len(a.Conditions) > 0)
	if a.Type == model.PathRegex && b.Type == model.PathRegex {
		return cmp.Or(nginxOrder(a.OriginalPath, b.OriginalPath), conditions)
	}
	return cmp.Or(first(model.PathRegex), first(model.PathExact), cmp.Compare(len(b.Path), len(a.Path)),
		cmp.Compare(a.Path, b.Path), cmp.Compare(a.Type, b.Type), conditions)
}

// nginxOrder orders paths as ingress-nginx writes them into a server block: the longest first.
func nginxOrder(a, b string) int { return cmp.Or(cmp.Compare(len(b), len(a)), cmp.Compare(b, a)) }
