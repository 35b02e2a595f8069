package printer

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// printBackends prints the used and the excluded backends, one per line, or grouped by node if there are many.
func (p printer) printBackends(label string, backends []explain.Backend, excluded []explain.ExcludedBackend) {
	// Facts that all backends share get one line of their own, instead of being repeated for each backend.
	sameSource := seeSameSourceIP(backends)
	slice := commonEndpointSlice(backends, excluded)
	tooMany := len(backends)+len(excluded) > explain.MaxEndpoints

	if tooMany {
		p.addLines(label, summarizeByNode(backends))
	} else {
		for i, c := range backends {
			line := formatBackend(c)
			if slice == "" && c.Slice != "" {
				line += ", of EndpointSlice " + c.Slice
			}
			if !sameSource && c.Verdict == explain.Delivered {
				line += fmt.Sprintf(", sees %s: source IP %s", c.Source, c.SourceReason)
			}
			p.addf(labelIfFirst(i, label), "%s", line)
		}
	}

	if slice != "" {
		p.addf("listed", "in EndpointSlice %s", slice)
	}
	if sameSource {
		p.addf("client", "source IP %s: the backend sees %s", backends[0].SourceReason, backends[0].Source)
	}

	if tooMany {
		p.addLines("left out", summarizeExcludedByNode(excluded))
		return
	}

	withSlice := slice == ""
	for i, l := range excluded {
		p.addf(labelIfFirst(i, "left out"), "%s", formatExcluded(l, withSlice))
	}
}

// seeSameSourceIP reports whether all backends receive the connection and see the same source address, for the same
// reason.
func seeSameSourceIP(backends []explain.Backend) bool {
	differs := func(c explain.Backend) bool {
		return c.Verdict != explain.Delivered || c.Source != backends[0].Source || c.SourceReason != backends[0].SourceReason
	}
	return len(backends) > 0 && !slices.ContainsFunc(backends, differs)
}

// commonEndpointSlice returns the name of the EndpointSlice that contains all endpoints, or "" if they are in several.
func commonEndpointSlice(backends []explain.Backend, excluded []explain.ExcludedBackend) (name string) {
	for i, c := range backends {
		if i > 0 && c.Slice != name {
			return ""
		}
		name = c.Slice
	}
	for i, l := range excluded {
		isFirstEndpoint := i == 0 && len(backends) == 0
		if !isFirstEndpoint && l.Slice != name {
			return ""
		}
		name = l.Slice
	}
	return name
}

func formatBackend(c explain.Backend) string {
	s := fmt.Sprintf("%5.1f%%  %s%s", 100*c.Probability, explain.FormatAddrPort(c.Addr), formatPodAndNode(c.Pod, c.Node))
	switch {
	case c.Verdict != explain.Delivered:
		s += fmt.Sprintf(" (%s: %s)", c.Verdict, c.OnwardPath)
	case c.OnwardPath != "":
		s += " (" + c.OnwardPath + ")"
	}
	return s
}

func formatExcluded(l explain.ExcludedBackend, withSlice bool) string {
	s := explain.FormatAddrPort(l.Addr) + formatPodAndNode(l.Pod, l.Node)
	if withSlice && l.Slice != "" {
		s += ", of EndpointSlice " + l.Slice
	}
	return s + ": " + l.Reason
}

// formatPodAndNode returns " pod POD on NODE", leaving out empty parts.
func formatPodAndNode(pod, node string) string {
	return model.PrefixIfNotEmpty(" pod ", pod) + model.PrefixIfNotEmpty(" on ", node)
}

// endpointGroup is a set of endpoints that are printed on one line.
type endpointGroup struct {
	node, detail  string
	endpointCount int
	probability   float64
}

// summarizeByNode counts backends by node and by the outcome of connections to them.
func summarizeByNode(backends []explain.Backend) (lines []string) {
	groups := groupEndpoints(backends, func(c explain.Backend) (node, detail string, probability float64) {
		if c.Verdict != explain.Delivered {
			detail = fmt.Sprintf(" (%s)", c.Verdict)
		}
		return c.Node, detail, c.Probability
	})
	return formatGroups(groups, func(g endpointGroup) string {
		return fmt.Sprintf("%5.1f%%  %s%s%s", 100*g.probability, plural.Count(g.endpointCount, "endpoint"),
			formatPodAndNode("", g.node),
			g.detail)
	})
}

// summarizeExcludedByNode counts unused backends by node and reason.
func summarizeExcludedByNode(excluded []explain.ExcludedBackend) (lines []string) {
	groups := groupEndpoints(excluded, func(l explain.ExcludedBackend) (node, detail string, probability float64) {
		return l.Node, l.Reason, 0
	})
	return formatGroups(groups, func(g endpointGroup) string {
		return fmt.Sprintf("%s%s: %s", plural.Count(g.endpointCount, "endpoint"), formatPodAndNode("", g.node), g.detail)
	})
}

// groupEndpoints groups items by the node and the detail that key returns, and sums their probabilities. The largest
// group comes first.
func groupEndpoints[T any](items []T, key func(T) (node, rest string, probability float64)) []endpointGroup {
	type groupKey struct{ node, detail string }
	index := map[groupKey]int{}
	var groups []endpointGroup
	for _, item := range items {
		node, detail, probability := key(item)
		i, ok := index[groupKey{node, detail}]
		if !ok {
			i = len(groups)
			index[groupKey{node, detail}] = i
			groups = append(groups, endpointGroup{node: node, detail: detail})
		}
		groups[i].endpointCount++
		groups[i].probability += probability
	}

	slices.SortStableFunc(groups, func(a, b endpointGroup) int {
		return cmp.Or(cmp.Compare(b.endpointCount, a.endpointCount), cmp.Compare(a.node, b.node),
			cmp.Compare(a.detail, b.detail))
	})
	return groups
}

// formatGroups returns one line for each of the largest groups, and one line for all others together.
func formatGroups(groups []endpointGroup, line func(endpointGroup) string) (lines []string) {
	for i, g := range groups {
		if i == explain.MaxLines {
			remaining := 0
			for _, g := range groups[i:] {
				remaining += g.endpointCount
			}
			return append(lines, fmt.Sprintf("and %s more (-o json lists all)", plural.Count(remaining, "endpoint")))
		}
		lines = append(lines, line(g))
	}
	return lines
}
