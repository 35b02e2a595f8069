package table

import (
	"slices"
	"strings"

	"minato/internal/model"
)

// Regular expressions are ordered by their length, not by how specific they are. So "/(.*)" comes before "/api", and
// takes all its requests. The checks of such a hidden rule still apply to its paths. Only an expression that lies below
// a protected rule, as "/api/health.*" does, is an exception from that rule.

// hidingIndex describes the rules of a host in which a regular expression comes before a protected rule.
type hidingIndex struct {
	samples [][]string // typical paths of each rule, up to the last protected one
}

func newHidingIndex(ordered []*Rule, costs *costIndex) *hidingIndex {
	firstRegex := slices.IndexFunc(ordered, func(r *Rule) bool { return r.Type == model.PathRegex })
	if firstRegex < 0 {
		return nil
	}

	// Find the last rule that may add checks to an earlier one. The rules of a single Ingress add none.
	end := 0
	first := ordered[firstRegex]
	allAlike := true
	for pos := firstRegex + 1; pos < len(ordered); pos++ {
		rule := ordered[pos]
		allAlike = allAlike && rule.hasSameChecks(first)
		if !allAlike && !rule.YieldsToRegex && (rule.IsProtected() || len(rule.Duplicates) > 0) {
			end = pos + 1
		}
	}
	if end == 0 {
		return nil
	}

	index := &hidingIndex{samples: make([][]string, end)}
	var budget workBudget
	for pos := firstRegex; pos < end; pos++ {
		index.samples[pos] = ordered[pos].samplePaths(costs.paths[pos], &budget)
	}
	return index
}

// hasSameChecks is a quick test of whether two rules have the same checks. It may err towards false.
func (r *Rule) hasSameChecks(other *Rule) bool {
	return r.Source == other.Source && r.Policy == other.Policy && r.BlocksAll() == other.BlocksAll() &&
		len(r.Duplicates) == 0
}

// guardHiddenRules adds the protected rules that the rule of result hides for path.
func (h *Host) guardHiddenRules(result *Result, path string, clientPath Path, vars Variables) {
	winner := result.Rule
	if snippets := winner.SnippetResult; snippets != nil {
		winner = snippets.BaseRule
		path = snippets.Path.Normalized
	}

	var budget workBudget
	guards := slices.Concat(result.Rule.Duplicates, h.Rules.hiddenBy(winner, path, vars, &budget))
	if !budget.spend(0) {
		result.Rule = result.Rule.rejectionRule(tooCostlyResponse)
		return
	}

	for _, hidden := range guards {
		// The rule's snippet may reject the request too. Run it on a host in which nothing hides the rule.
		if hidden.Policy.Snippet.DependsOnRequest() {
			alone := Host{Rules: NewRules(hidden)}
			result.SnippetRule = hidden
			if outcome := alone.runSnippets(hidden, path, clientPath, vars); outcome != nil {
				hidden = outcome
			}
		}
		result.addGuard(hidden)
	}
}

// hiddenBy returns the protected rules that winner hides for a request. The result is incomplete if the budget is used
// up. winner may be nil.
func (r Rules) hiddenBy(winner *Rule, path string, vars Variables, budget *workBudget) (hidden []*Rule) {
	if r.hiding == nil || winner == nil || winner.Type != model.PathRegex {
		return nil
	}
	candidates := r.ordered[:len(r.hiding.samples)]
	start := slices.Index(candidates, winner)
	if start < 0 {
		return nil
	}

	// Follow the rules that would get the request if those before them did not exist. One of these may be an exception
	// from a later rule, although winner is none.
	matched := append(make([]int, 0, 4), start)
	for pos := start + 1; pos < len(candidates) && budget.spend(len(matched)); pos++ {
		rule := candidates[pos]
		if !rule.claims(path, vars) {
			continue
		}

		// Any client can send the header of a canary. So a rule that only varies a later one counts as that one.
		isVariant := func(earlier int) bool { return candidates[earlier].isVariantOf(rule) }
		if i := slices.IndexFunc(matched, isVariant); i >= 0 {
			matched[i] = pos
			continue
		}

		isException := func(earlier int) bool { return r.isBelow(earlier, pos, budget) }
		if slices.ContainsFunc(matched, isException) {
			continue
		}

		if rule.IsProtected() && !rule.hasSameChecks(winner) {
			hidden = append(hidden, rule)
		}
		hidden = append(hidden, rule.Duplicates...)
		if rule.Type != model.PathRegex {
			break
		}
		matched = append(matched, pos)
	}
	return hidden
}

// isVariantOf reports whether r has the same path as other, and lacks none of its checks.
func (r *Rule) isVariantOf(other *Rule) bool {
	isOpen := !other.IsProtected() && len(other.Duplicates) == 0
	sameChecks := r.Source == other.Source && r.Policy == other.Policy
	return r.Type == other.Type && r.Path == other.Path && (isOpen || sameChecks)
}

// claims reports whether the rule's checks are meant for a request, even if a regular expression takes it.
func (r *Rule) claims(path string, vars Variables) bool {
	if r.YieldsToRegex || (r.WasExact && !strings.EqualFold(path, r.OriginalPath)) {
		return false
	}
	return r.Matches(path, vars)
}

// possibleChecks returns the rule at a position, and all rules whose checks could apply to some of its requests.
func (r Rules) possibleChecks(pos int, budget *workBudget) []*Rule {
	winner := r.ordered[pos]
	rules := append([]*Rule{winner}, winner.Duplicates...)
	if r.hiding == nil || winner.Type != model.PathRegex {
		return rules
	}

	for later := pos + 1; later < len(r.hiding.samples); later++ {
		rule := r.ordered[later]
		prefix := rule.Path
		if rule.Type == model.PathRegex {
			prefix = r.costs.paths[later].Prefix
		}

		if !rule.YieldsToRegex && !r.costs.paths[pos].Excludes(prefix) && !r.isBelow(pos, later, budget) {
			rules = append(append(rules, rule), rule.Duplicates...)
		}
	}
	return rules
}

// isBelow reports whether the rule at position inner matches only a part of the rule at position outer. Whether one
// expression contains another is too expensive to decide, so it compares their typical paths. If even that exceeds the
// budget, the answer is no, so that the checks of outer apply.
func (r Rules) isBelow(inner, outer int, budget *workBudget) bool {
	matchesSampleOf := func(pos, other int) bool {
		return slices.ContainsFunc(r.hiding.samples[other], func(sample string) bool {
			return r.matchesWithin(budget, pos, sample)
		})
	}
	if !matchesSampleOf(outer, inner) {
		return false
	}

	// Conditions and look-aheads narrow a rule in ways that its typical paths do not show.
	a, b := r.ordered[inner], r.ordered[outer]
	isNarrowed := len(a.Conditions) > len(b.Conditions) || a.BacktrackingRegexp != nil
	return isNarrowed || (!matchesSampleOf(inner, outer) && budget.spend(0))
}

// matchesWithin reports whether the rule at a position may match path. It is false if the budget is used up.
func (r Rules) matchesWithin(budget *workBudget, pos int, path string) bool {
	return budget.spend(1+r.costs.paths[pos].Work(path)) && r.ordered[pos].mayMatchPath(path)
}

// HiddenRule is a protected rule that loses requests to a regular expression.
type HiddenRule struct {
	Rule, Winner *Rule
	Path         string // one of the lost paths, or their common beginning
}

// FindHidden returns the rules that have checks which the regular expression that hides them lacks. It ignores
// backtracking expressions and stops after maxMatchWork, so that no host can slow down planning.
func FindHidden(ordered []*Rule) (found []HiddenRule) {
	backtracks := func(r *Rule) bool { return r.BacktrackingRegexp != nil }
	r := NewRules(slices.DeleteFunc(slices.Clone(ordered), backtracks)...)
	if r.hiding == nil {
		return nil
	}

	var budget workBudget
	for pos, rule := range r.ordered[:len(r.hiding.samples)] {
		if rule.YieldsToRegex || !rule.IsProtected() {
			continue
		}
		for winner := 0; winner < pos && budget.spend(1); winner++ {
			if path, ok := r.findHiddenPath(winner, pos, &budget); ok {
				found = append(found, HiddenRule{Rule: rule, Winner: r.ordered[winner], Path: path})
				break
			}
		}
	}
	return found
}

// findHiddenPath looks for a path that the rule at position winner takes from the rule at position protected.
func (r Rules) findHiddenPath(winner, protected int, budget *workBudget) (path string, ok bool) {
	a, b := r.ordered[winner], r.ordered[protected]
	if a.Type != model.PathRegex || a.hasSameChecks(b) || (a.covers(b) && !b.Policy.Snippet.MayReject()) {
		return "", false
	}

	// Try the protected rule's own paths. Then try the winner's below them, such as "/api/.js" for "/.*\.js", and with
	// their first segments replaced, such as "/v1/health" for "/v[0-9]/health".
	paths := slices.Clip(r.hiding.samples[protected])
	for _, outer := range r.hiding.samples[protected] {
		for _, inner := range r.hiding.samples[winner] {
			root := strings.TrimSuffix(outer, arbitrarySubpath)
			paths = append(paths, root+inner, root+trimSegments(inner, strings.Count(root, "/")))
		}
	}

	// The example request meets the conditions of both rules, unless they need a pattern.
	vars := func(name string) string {
		for _, c := range slices.Concat(a.Conditions, b.Conditions) {
			if c.Variable == name {
				return c.Value
			}
		}
		return DefaultVariables(name)
	}
	for _, path := range paths {
		if !r.matchesWithin(budget, winner, path) || !budget.spend(r.costs.work(path, vars)) {
			continue
		}
		if r.FirstMatch(path, vars) == a && slices.Contains(r.hiddenBy(a, path, vars, budget), b) {
			return strings.TrimSuffix(path, arbitrarySubpath[1:]), true
		}
	}
	return "", false
}

// Finding tells the owners of both rules what happens to the lost requests. place names their host.
func (h HiddenRule) Finding(place string) model.Finding {
	effect := "minato still applies the hidden rule's checks to them, but other controllers do not"
	if h.Winner.HasOtherPasswords(h.Rule) {
		effect = "minato answers them with error 400, because the two passwords cannot be combined"
	}
	return model.PathHidden.Findingf("path %q of %s hides the protected path %q of %s on %s, so it gets the requests "+
		"for %s; %s", h.Winner.OriginalPath, h.Winner.Source, h.Rule.OriginalPath, h.Rule.Source, place, h.Path, effect).
		Fixf("make the protected path the longer regular expression, or narrow the other one")
}
