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

// byNamespace divides Ingresses, and keeps their order. It returns nil unless several namespaces must be kept apart.
func byNamespace(all []*model.Ingress) (groups [][]*model.Ingress) {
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

// compileParts compiles the rules without a host. The oldest namespace decides about their connections.
func compileParts(all []*model.Ingress, groups [][]*model.Ingress, ownReading bool) (*table.Host, *report) {
	whole := newHost("")
	// In a class that was taken over, one regular expression turns the paths of all namespaces into such.
	regex := map[string]bool{}
	for _, group := range groups {
		alone := &host{report: whole.report, ownReading: ownReading}
		rules, asks := alone.arrange(slices.DeleteFunc(slices.Clone(group), isCanary))
		for _, r := range rules {
			regex[r.ingress.Class] = regex[r.ingress.Class] || (asks && r.ingress.TakenOver && r.regex())
		}
	}

	var parts []*host
	for _, group := range groups {
		h := &host{report: whole.report, ownReading: ownReading}
		h.classRegex = slices.ContainsFunc(group, func(i *model.Ingress) bool { return regex[i.Class] })
		if len(parts) > 0 {
			h.handshake = cmp.Or(parts[0].security, new(model.HostTLS))
		}
		h.compile(group, nil)
		if h.ruled {
			parts = append(parts, h)
		}
	}

	if len(parts) == 0 {
		return whole.finish(), whole.report
	}

	whole.rankParts(parts, all)
	whole.warnOfUnshared(all)
	whole.reportCatchAll(all)
	out := &table.Host{OwnerNamespace: parts[0].namespace, Security: parts[0].security}
	var rules []*table.Rule
	for _, h := range parts {
		part := h.finish()
		out.Partitions, out.TLS, rules = append(out.Partitions, part), out.TLS.Append(part.TLS),
			append(rules, part.Rules.All()...)
	}

	slices.SortStableFunc(rules, func(a, b *table.Rule) int { return b.Rank.ComparePartitions(a.Rank) })
	out.Rules = table.NewRules(rules...)
	return out, whole.report
}

// rankParts ranks the rules of all parts, and reports those that another namespace hides. all has the oldest first.
func (h *host) rankParts(parts []*host, all []*model.Ingress) {
	ages := map[*model.Ingress]uint16{}
	for n, i := range all {
		ages[i] = uint16(len(all) - n)
	}

	var rules []*rule
	for _, part := range parts {
		for _, r := range part.all() {
			place := r
			if r == part.byDefault {
				place = cmp.Or(part.yielded, r)
			}
			place.Rank = place.rank(ages[place.of])
			if part.classRegex && place.Type == model.PathRegex {
				h.paths = append(h.paths, place)
				h.regex = true
			}
			rules = append(rules, r)
		}
	}

	byAge := func(a, b *rule) int { return cmp.Compare(ages[b.of], ages[a.of]) }
	slices.SortStableFunc(h.paths, byAge)
	for n, r := range h.sortedPaths() {
		r.Rank[0] = uint16(len(h.paths) - n)
		if n > 0 && h.paths[n-1].Path == r.Path {
			r.Rank[0] = h.paths[n-1].Rank[0]
		}
	}

	for _, part := range parts {
		if part.yielded != nil { // or the "/" of a younger namespace would come first
			part.byDefault.Rank = part.yielded.Rank
		}
	}

	h.warnOfHidden()
	slices.SortStableFunc(rules, byAge)
	taken := &host{report: h.report}
	for _, r := range rules {
		switch {
		case r.Default && r.of.DefaultBackend != nil:
			taken.setDefault(r)
		case !r.Default && !r.convenience && len(r.Conditions) == 0:
			taken.claim(r)
		}
	}
}

// rank places a rule among those of other namespaces: exact paths, then the longest beginning, then default backends.
// A regular expression counts as its plain beginning, or "/(.*)" would take the paths of all.
func (r *rule) rank(age uint16) table.Rank {
	const classDefault, ownDefault, beginning, exact = 0, 1, 2, 3
	kind := uint16(beginning)
	path := r.Path
	switch {
	case r.Default && r.of.DefaultBackend == nil:
		kind = classDefault
	case r.Default:
		kind = ownDefault
	case r.convenience:
		age = 0
	case r.Type == model.PathExact:
		kind = exact
	case r.Type == model.PathRegex:
		path = strings.TrimSuffix(plainBeginning(strings.TrimPrefix(r.OriginalPath, "^")), "/")
	}
	return table.Rank{0, kind, uint16(len(path)), age}
}

// warnOfUnshared reports the annotations that ingress-nginx would also apply to the rules of other namespaces.
func (h *host) warnOfUnshared(all []*model.Ingress) {
	for _, i := range all {
		if i.TakenOver && (i.Protection().CoversHosts || i.Server != model.ServerSettings{}) {
			h.note(i.Name, model.SettingIgnored.Findingf("unlike in ingress-nginx, its server-snippet and its settings for "+
				"TLS do not count for the rules without a host of other namespaces; give the rules a host, or set --share-hosts"))
		}
	}
}
