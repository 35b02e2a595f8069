package ingress

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// Every namespace may have rules without a host. Those of each one are compiled alone, so that no annotation reaches
// the rules of another. Only the paths compete.

// groupByNamespace divides Ingresses, and keeps their order. It returns nil unless several namespaces must be kept apart.
func groupByNamespace(all []*model.Ingress) (groups [][]*model.Ingress) {
	at := map[string]int{}
	for _, i := range all {
		if i.SharesHosts {
			return nil
		}
		if _, known := at[i.Name.Namespace]; !known {
			at[i.Name.Namespace], groups = len(groups), append(groups, nil)
		}
		groups[at[i.Name.Namespace]] = append(groups[at[i.Name.Namespace]], i)
	}

	if len(groups) < 2 {
		return nil
	}
	return groups
}

// compilePartitions compiles the rules without a host. The oldest namespace decides about their connections.
func compilePartitions(all []*model.Ingress, groups [][]*model.Ingress, ownReading bool) (*table.Host, *hostReport) {
	whole := newHostBuilder("")
	// In a class that was taken over, one regular expression turns the paths of all namespaces into such.
	regex := map[string]bool{}
	for _, group := range groups {
		alone := &hostBuilder{hostReport: whole.hostReport, variant: ownReading}
		rules, asks := alone.orderedRules(slices.DeleteFunc(slices.Clone(group), isCanary))
		for _, r := range rules {
			regex[r.ingress.Class] = regex[r.ingress.Class] || (asks && r.ingress.TakenOver && r.usesRegex())
		}
	}

	var parts []*hostBuilder
	for _, group := range groups {
		h := &hostBuilder{hostReport: whole.hostReport, variant: ownReading}
		h.classUsesRegex = slices.ContainsFunc(group, func(i *model.Ingress) bool { return regex[i.Class] })
		if len(parts) > 0 {
			h.sharedSecurity = cmp.Or(parts[0].security, new(model.HostTLS))
		}
		h.addIngresses(group, nil)
		if h.hasRules {
			parts = append(parts, h)
		}
	}

	if len(parts) == 0 {
		return whole.build(), whole.hostReport
	}

	whole.rankPartitions(parts, all)
	whole.reportUnsharedSettings(all)
	whole.reportCatchAllDifferences(all)
	out := &table.Host{OwnerNamespace: parts[0].ownerNamespace, Security: parts[0].security}
	var rules []*table.Rule
	for _, h := range parts {
		part := h.build()
		out.Partitions, out.TLS, rules = append(out.Partitions, part), out.TLS.Append(part.TLS),
			append(rules, part.Rules.All()...)
	}

	slices.SortStableFunc(rules, func(a, b *table.Rule) int { return b.Rank.ComparePartitions(a.Rank) })
	out.Rules = table.NewRules(rules...)
	return out, whole.hostReport
}

// rankPartitions ranks the rules of all parts, and reports those that another namespace hides. all has the oldest first.
func (h *hostBuilder) rankPartitions(parts []*hostBuilder, all []*model.Ingress) {
	ages := map[*model.Ingress]uint16{}
	for n, i := range all {
		ages[i] = uint16(len(all) - n)
	}

	var rules []*ruleBuilder
	for _, part := range parts {
		for _, r := range part.allRules() {
			place := r
			if r == part.defaultRule {
				place = cmp.Or(part.displacedRoot, r)
			}
			place.Rank = place.partitionRank(ages[place.ingress])
			if part.classUsesRegex && place.Type == model.PathRegex {
				h.paths = append(h.paths, place)
				h.hasRegex = true
			}
			rules = append(rules, r)
		}
	}

	byAge := func(a, b *ruleBuilder) int { return cmp.Compare(ages[b.ingress], ages[a.ingress]) }
	slices.SortStableFunc(h.paths, byAge)
	for n, r := range h.sortedPaths() {
		r.Rank[0] = uint16(len(h.paths) - n)
		if n > 0 && h.paths[n-1].Path == r.Path {
			r.Rank[0] = h.paths[n-1].Rank[0]
		}
	}

	for _, part := range parts {
		if part.displacedRoot != nil { // or the "/" of a younger namespace would come first
			part.defaultRule.Rank = part.displacedRoot.Rank
		}
	}

	h.reportShadowedPaths()
	slices.SortStableFunc(rules, byAge)
	taken := &hostBuilder{hostReport: h.hostReport}
	for _, r := range rules {
		switch {
		case r.Default && r.ingress.DefaultBackend != nil:
			taken.claimDefault(r)
		case !r.Default && !r.isSlashRedirect && len(r.Conditions) == 0:
			taken.claimPath(r)
		}
	}
}

// partitionRank places a rule among those of other namespaces: exact paths, then the longest beginning, then default backends.
// A regular expression counts as its plain beginning, or "/(.*)" would take the paths of all.
func (r *ruleBuilder) partitionRank(age uint16) table.Rank {
	const classDefault, ownDefault, beginning, exact = 0, 1, 2, 3
	kind := uint16(beginning)
	path := r.Path
	switch {
	case r.Default && r.ingress.DefaultBackend == nil:
		kind = classDefault
	case r.Default:
		kind = ownDefault
	case r.isSlashRedirect:
		age = 0
	case r.Type == model.PathExact:
		kind = exact
	case r.Type == model.PathRegex:
		path = strings.TrimSuffix(literalPrefix(strings.TrimPrefix(r.OriginalPath, "^")), "/")
	}
	return table.Rank{0, kind, uint16(len(path)), age}
}

// reportUnsharedSettings reports the annotations that ingress-nginx would also apply to the rules of other namespaces.
func (h *hostBuilder) reportUnsharedSettings(all []*model.Ingress) {
	for _, i := range all {
		if i.TakenOver && (i.Protection().CoversHosts || i.Server != model.ServerSettings{}) {
			h.addFinding(i.Name, model.SettingIgnored.Findingf("unlike in ingress-nginx, its server-snippet and its settings for "+
				"TLS do not count for the rules without a host of other namespaces; give the rules a host, or set --share-hosts"))
		}
	}
}
