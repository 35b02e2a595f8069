package table

import (
	"minato/internal/text/regexsize"
)

// Matching is linear in the length of the text, but also in the size of the expression. So a long path and a large
// expression together could take a CPU for many seconds. Such a request is rejected before it is matched.

const (
	// maxMatchWork limits the steps in regular expressions for all readings of one request. That many take about 0.3 s if
	// the expressions were written to be slow, and some milliseconds otherwise.
	maxMatchWork = 20_000_000
	// maxValueLength is more than the length of any header or query parameter that the proxy accepts.
	maxValueLength = 64 << 10
)

var tooCostlyResponse = errorResponse(414, "URI Too Long",
	"The path or a header is too long for the regular expressions of this host.")

// costIndex holds the costs of a host's regular expressions.
type costIndex struct {
	paths                     []regexsize.Cost // by the position of the rule
	conditions                []conditionCost
	pathSteps, conditionSteps int // the sums over both lists
}

type conditionCost struct {
	regexsize.Cost
	variable string
}

// newCostIndex returns nil if no rule has a regular expression.
func newCostIndex(ordered []*Rule) *costIndex {
	var index costIndex
	for pos, rule := range ordered {
		if rule.Regexp != nil {
			if index.paths == nil {
				index.paths = make([]regexsize.Cost, len(ordered))
			}
			index.paths[pos] = regexsize.CostOf(rule.Regexp.String())
			index.pathSteps += index.paths[pos].Steps
		}

		for _, c := range rule.Conditions {
			if c.Pattern != nil {
				cost := regexsize.CostOf(c.Pattern.String())
				index.conditions = append(index.conditions, conditionCost{cost, c.Variable})
				index.conditionSteps += cost.Steps
			}
		}
	}

	if index.pathSteps+index.conditionSteps == 0 {
		return nil
	}
	return new(index)
}

// exceeds reports whether trying all rules for one reading of a request could take more than its share of maxMatchWork.
// c may be nil.
func (c *costIndex) exceeds(req *Request, path string, vars Variables) bool {
	if c == nil {
		return false
	}

	share := maxMatchWork / (1 + len(req.Path.Alternatives))
	worstCase := c.pathSteps*(len(path)+1) + c.conditionSteps*maxValueLength
	return worstCase > share && c.work(path, vars) > share
}

// work returns how many steps trying all rules takes at most. c may be nil.
func (c *costIndex) work(path string, vars Variables) (steps int) {
	if c == nil {
		return 0
	}

	for _, cost := range c.paths {
		steps += cost.Work(path)
	}
	for _, cost := range c.conditions {
		steps += cost.Work(vars(cost.variable))
	}
	return steps
}

// workBudget counts the steps of a series of matches. The zero value has maxMatchWork left.
type workBudget struct{ spent int }

// spend reports whether there is room for more steps. Once it has refused, it always does.
func (b *workBudget) spend(steps int) bool {
	b.spent += steps
	return b.spent <= maxMatchWork
}

// IsTooCostly reports whether r is the rule with which a lookup rejects a request that would take too long to match. r
// may be nil.
func (r *Rule) IsTooCostly() bool { return r != nil && r.Policy.StaticResponse == tooCostlyResponse }
