package ingress

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// ruleSet holds the rules of one host while it is compiled.
type ruleSet struct {
	passthrough  *ruleBuilder
	paths        []*ruleBuilder
	defaultRule  *ruleBuilder // serves the requests that match no path
	serverBlock  *table.Rule  // runs the server snippets for requests that match no rule
	notFoundRule *ruleBuilder // applies access control before an unmatched request gets a 404
	tlsSettings  *model.HostTLS

	pathsByMatch   map[matchKey]*ruleBuilder
	hasRegex       bool // at least one path is a regular expression
	pathsAreSorted bool
}

// matchKey is a comparable form of table.Match. Rules with equal keys match the same requests.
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

// add adds the rule for a path. If a rule with the same match already exists, add returns it and changes nothing.
func (s *ruleSet) add(r *ruleBuilder) (existing *ruleBuilder) {
	if existing := s.ruleWithMatch(r.Match); existing != nil {
		return existing
	}

	if s.pathsByMatch == nil {
		s.pathsByMatch = map[matchKey]*ruleBuilder{}
	}
	s.pathsByMatch[newMatchKey(r.Match)] = r
	s.paths = append(s.paths, r)
	s.pathsAreSorted = false
	s.hasRegex = s.hasRegex || r.Type == model.PathRegex
	return nil
}

func (s *ruleSet) ruleWithMatch(m table.Match) *ruleBuilder { return s.pathsByMatch[newMatchKey(m)] }

// sortedPaths returns the path rules in the order in which they are tried.
func (s *ruleSet) sortedPaths() []*ruleBuilder {
	if !s.pathsAreSorted {
		slices.SortStableFunc(s.paths, comparePrecedence)
		s.pathsAreSorted = true
	}
	return s.paths
}

// allRules returns the passthrough, path and default rules in the order in which they are tried.
func (s *ruleSet) allRules() []*ruleBuilder {
	rules := slices.Concat([]*ruleBuilder{s.passthrough}, s.sortedPaths(), []*ruleBuilder{s.defaultRule})
	return slices.DeleteFunc(rules, func(r *ruleBuilder) bool { return r == nil })
}

// lookupPath returns the rule that a plain GET request for path would match, or nil. It skips backtracking expressions,
// because they would slow down planning.
func (s *ruleSet) lookupPath(path string) *ruleBuilder {
	for _, r := range s.sortedPaths() {
		if r.BacktrackingRegexp == nil && r.Matches(path, table.DefaultVariables) {
			return r
		}
	}
	return s.defaultRule
}

// comparePrecedence orders the rules of a host: regular expressions in the order of ingress-nginx, then exact paths,
// then prefixes from longest to shortest. Among rules for the same path, rules with conditions come first.
func comparePrecedence(a, b *ruleBuilder) int {
	// CompareBool sorts false first, so swap the arguments to put rules with conditions first.
	conditionsFirst := model.CompareBool(len(b.Conditions) > 0, len(a.Conditions) > 0)
	if a.Type == model.PathRegex && b.Type == model.PathRegex {
		return cmp.Or(compareNginxPaths(a.OriginalPath, b.OriginalPath), conditionsFirst)
	}

	typeFirst := func(pathType model.PathType) int { return model.CompareBool(b.Type == pathType, a.Type == pathType) }
	return cmp.Or(
		typeFirst(model.PathRegex),
		typeFirst(model.PathExact),
		cmp.Compare(len(b.Path), len(a.Path)),
		cmp.Compare(a.Path, b.Path),
		cmp.Compare(a.Type, b.Type),
		conditionsFirst,
	)
}

// compareNginxPaths orders paths as ingress-nginx writes them into a server block: longest first.
func compareNginxPaths(a, b string) int {
	return cmp.Or(cmp.Compare(len(b), len(a)), cmp.Compare(b, a))
}
