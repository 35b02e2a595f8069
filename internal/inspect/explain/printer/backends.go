package printer

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

func (p printer) backends(label string, all []explain.Backend, left []explain.ExcludedBackend) {
	source := oneSource(all)
	slice := oneSlice(all, left)
	if len(all)+len(left) > explain.MaxEndpoints {
		p.lines(label, byNode(all))
	} else {
		for i, c := range all {
			line := choiceText(c)
			if slice == "" && c.Slice != "" {
				line += ", of EndpointSlice " + c.Slice
			}
			if !source && c.Verdict == explain.Delivered {
				line += fmt.Sprintf(", sees %s: source IP %s", c.Source, c.SourceReason)
			}
			p.line(first(i, label), "%s", line)
		}
	}

	if slice != "" {
		p.line("listed", "in EndpointSlice %s", slice)
	}
	if source {
		p.line("client", "source IP %s: the backend sees %s", all[0].SourceReason, all[0].Source)
	}
	if len(all)+len(left) > explain.MaxEndpoints {
		p.lines("left out", leftOutByNode(left))
		return
	}

	for i, l := range left {
		p.line(first(i, "left out"), "%s", leftOutText(l, slice == ""))
	}
}

// oneSource reports whether all backends answer and see the same client address, for the same reason.
func oneSource(all []explain.Backend) bool {
	other := func(c explain.Backend) bool {
		return c.Verdict != explain.Delivered || c.Source != all[0].Source || c.SourceReason != all[0].SourceReason
	}
	return len(all) > 0 && !slices.ContainsFunc(all, other)
}

// oneSlice returns the EndpointSlice that contains all endpoints, empty if there are several.
func oneSlice(all []explain.Backend, left []explain.ExcludedBackend) (name string) {
	for i, c := range all {
		if i > 0 && c.Slice != name {
			return ""
		}
		name = c.Slice
	}
	for i, l := range left {
		if i+len(all) > 0 && l.Slice != name {
			return ""
		}
		name = l.Slice
	}
	return name
}

func choiceText(c explain.Backend) string {
	s := fmt.Sprintf("%5.1f%%  %s%s", 100*c.Probability, explain.FormatAddrPort(c.Addr), place(c.Pod, c.Node))
	switch {
	case c.Verdict != explain.Delivered:
		s += fmt.Sprintf(" (%s: %s)", c.Verdict, c.OnwardPath)
	case c.OnwardPath != "":
		s += " (" + c.OnwardPath + ")"
	}
	return s
}

func leftOutText(l explain.ExcludedBackend, slice bool) string {
	s := explain.FormatAddrPort(l.Addr) + place(l.Pod, l.Node)
	if slice && l.Slice != "" {
		s += ", of EndpointSlice " + l.Slice
	}
	return s + ": " + l.Reason
}

func place(pod, node string) string {
	return model.PrefixIfNotEmpty(" pod ", pod) + model.PrefixIfNotEmpty(" on ", node)
}

// group is a number of endpoints that share one line.
type group struct {
	node, rest  string
	endpoints   int
	probability float64
}

// byNode counts backends by node and by the outcome of connections to them.
func byNode(all []explain.Backend) (lines []string) {
	groups := summed(all, func(c explain.Backend) (node, rest string, probability float64) {
		if c.Verdict != explain.Delivered {
			rest = fmt.Sprintf(" (%s)", c.Verdict)
		}
		return c.Node, rest, c.Probability
	})
	return listed(groups, func(g group) string {
		return fmt.Sprintf("%5.1f%%  %s%s%s", 100*g.probability, plural.Count(g.endpoints, "endpoint"), place("", g.node),
			g.rest)
	})
}

// leftOutByNode counts unused backends by node and reason.
func leftOutByNode(all []explain.ExcludedBackend) (lines []string) {
	groups := summed(all, func(l explain.ExcludedBackend) (node, rest string, probability float64) {
		return l.Node, l.Reason, 0
	})
	return listed(groups, func(g group) string {
		return fmt.Sprintf("%s%s: %s", plural.Count(g.endpoints, "endpoint"), place("", g.node), g.rest)
	})
}

// summed groups items by node and rest, the largest group first.
func summed[T any](all []T, key func(T) (node, rest string, probability float64)) []group {
	type same struct{ node, rest string }
	index := map[same]int{}
	var groups []group
	for _, v := range all {
		node, rest, probability := key(v)
		i, ok := index[same{node, rest}]
		if !ok {
			i = len(groups)
			index[same{node, rest}] = i
			groups = append(groups, group{node: node, rest: rest})
		}
		groups[i].endpoints++
		groups[i].probability += probability
	}

	slices.SortStableFunc(groups, func(a, b group) int {
		return cmp.Or(cmp.Compare(b.endpoints, a.endpoints), cmp.Compare(a.node, b.node), cmp.Compare(a.rest, b.rest))
	})
	return groups
}

// listed returns one line for each of the largest groups, and one line for all others together.
func listed(groups []group, line func(group) string) (lines []string) {
	for i, g := range groups {
		if i == explain.MaxLines {
			rest := 0
			for _, g := range groups[i:] {
				rest += g.endpoints
			}
			return append(lines, fmt.Sprintf("and %s more (-o json lists all)", plural.Count(rest, "endpoint")))
		}
		lines = append(lines, line(g))
	}
	return lines
}
