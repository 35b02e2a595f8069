package ingress

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// Any namespace may have rules without a host. Each namespace's rules are compiled into a separate partition, so that
// no annotation affects the rules of another namespace. Only the paths compete with each other.

// groupByNamespace groups Ingresses by namespace, keeping their order. It returns nil if no isolation is needed,
// because there is only one namespace or hosts are shared.
func groupByNamespace(ingresses []*model.Ingress) [][]*model.Ingress {
	var groups [][]*model.Ingress
	indexByNamespace := map[string]int{}
	for _, ing := range ingresses {
		if ing.SharesHosts {
			return nil
		}

		i, ok := indexByNamespace[ing.Name.Namespace]
		if !ok {
			i = len(groups)
			indexByNamespace[ing.Name.Namespace] = i
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], ing)
	}

	if len(groups) < 2 {
		return nil
	}
	return groups
}

// compilePartitions compiles the rules without a host into one partition for each namespace. groups holds the Ingresses
// by namespace, oldest first. The oldest namespace with rules decides the TLS handshake settings for all.
func compilePartitions(
	ingresses []*model.Ingress, groups [][]*model.Ingress, variant pathVariant,
) (*table.Host, *hostReport) {
	// combined is used only to rank the partitions against each other. It gets no rules of its own.
	combined := newHostBuilder("")
	report := combined.hostReport
	regexClasses := findRegexClasses(groups, variant, report)

	var partitions []*hostBuilder
	for _, group := range groups {
		h := &hostBuilder{hostReport: report, variant: variant}
		h.classUsesRegex = slices.ContainsFunc(group, func(ing *model.Ingress) bool { return regexClasses[ing.Class] })
		if len(partitions) > 0 { // all namespaces share one TLS handshake, so the oldest one decides its settings
			h.sharedTLSSettings = cmp.Or(partitions[0].tlsSettings, new(model.HostTLS))
		}

		h.addIngresses(group, nil)
		if h.hasRules {
			partitions = append(partitions, h)
		}
	}
	if len(partitions) == 0 {
		return combined.build(), report
	}

	combined.rankPartitions(partitions, ingresses)
	combined.reportPerNamespaceSettings(ingresses)
	combined.reportCatchAllDifferences(ingresses)
	return buildPartitionedHost(partitions), report
}

// findRegexClasses returns the classes taken over from ingress-nginx in which some rule uses a regular expression. In
// such a class, the paths of all namespaces become regular expressions.
func findRegexClasses(groups [][]*model.Ingress, variant pathVariant, report *hostReport) map[string]bool {
	classes := map[string]bool{}
	for _, group := range groups {
		h := &hostBuilder{hostReport: report, variant: variant}
		rules, useRegex := h.orderedRules(withoutCanaries(group))
		for _, rule := range rules {
			if useRegex && rule.ingress.TakenOver && rule.usesRegex() {
				classes[rule.ingress.Class] = true
			}
		}
	}
	return classes
}

func buildPartitionedHost(partitions []*hostBuilder) *table.Host {
	host := &table.Host{OwnerNamespace: partitions[0].ownerNamespace, TLSSettings: partitions[0].tlsSettings}
	var rules []*table.Rule
	for _, h := range partitions {
		partition := h.build()
		host.NamespacePartitions = append(host.NamespacePartitions, partition)
		host.TLS = host.TLS.Append(partition.TLS)
		rules = append(rules, partition.Rules.All()...)
	}

	slices.SortStableFunc(rules, func(a, b *table.Rule) int { return b.Rank.ComparePartitions(a.Rank) })
	host.Rules = table.NewRules(rules...)
	return host
}

// rankPartitions ranks the rules of all partitions against each other, and reports the rules that another namespace
// shadows. ingresses must be ordered oldest first.
func (h *hostBuilder) rankPartitions(partitions []*hostBuilder, ingresses []*model.Ingress) {
	seniority := map[*model.Ingress]uint16{}
	for i, ing := range ingresses {
		seniority[ing] = uint16(len(ingresses) - i)
	}
	oldestFirst := func(a, b *ruleBuilder) int { return cmp.Compare(seniority[b.ingress], seniority[a.ingress]) }

	// Rank each rule. Also collect in h.paths the regex paths of classes from ingress-nginx, for rankRegexPaths.
	var rules []*ruleBuilder
	for _, partition := range partitions {
		for _, r := range partition.allRules() {
			// If this default backend has replaced a path "/", rank that path instead. The default backend gets its rank below.
			ranked := r
			if r == partition.defaultRule && partition.displacedRootRule != nil {
				ranked = partition.displacedRootRule
			}
			ranked.Rank = ranked.partitionRank(seniority[ranked.ingress])

			if partition.classUsesRegex && ranked.Type == model.PathRegex {
				h.paths = append(h.paths, ranked)
				h.hasRegex = true
			}
			rules = append(rules, r)
		}
	}

	slices.SortStableFunc(h.paths, oldestFirst)
	h.rankRegexPaths()

	// A default backend that has replaced a path "/" inherits that path's rank. Default backends otherwise rank last, so
	// the path "/" of a newer namespace would win.
	for _, partition := range partitions {
		if partition.displacedRootRule != nil {
			partition.defaultRule.Rank = partition.displacedRootRule.Rank
		}
	}

	h.reportPathsHiddenByOtherNamespaces()
	slices.SortStableFunc(rules, oldestFirst)
	h.reportDuplicateRules(rules)
}

// rankRegexPaths sets Rank[0] of each regex path, so that the paths of all namespaces are tried in the order that
// ingress-nginx would use. Equal expressions get the same rank.
func (h *hostBuilder) rankRegexPaths() {
	paths := h.sortedPaths()
	for i, r := range paths {
		r.Rank[0] = uint16(len(paths) - i)
		if i > 0 && paths[i-1].Path == r.Path {
			r.Rank[0] = paths[i-1].Rank[0]
		}
	}
}

// reportDuplicateRules adds a finding for each rule whose path or default backend an earlier rule already has.
func (h *hostBuilder) reportDuplicateRules(rules []*ruleBuilder) {
	scratch := &hostBuilder{hostReport: h.hostReport}
	for _, r := range rules {
		switch {
		case r.IsDefault && r.ingress.DefaultBackend != nil:
			scratch.claimDefaultRule(r)
		case !r.IsDefault && !r.isSlashRedirect && len(r.Conditions) == 0:
			scratch.claimPath(r)
		}
	}
}

// partitionRank ranks a rule against the rules of other namespaces: exact paths first, then the longest prefix, then
// default backends. seniority breaks ties, and is higher for older Ingresses. A regular expression ranks like its
// literal prefix. Otherwise "/(.*)" could capture the requests of all namespaces.
func (r *ruleBuilder) partitionRank(seniority uint16) table.Rank {
	const (
		kindClassDefault uint16 = iota
		kindIngressDefault
		kindPrefix
		kindExact
	)

	kind := kindPrefix
	path := r.Path
	switch {
	case r.IsDefault && r.ingress.DefaultBackend == nil:
		kind = kindClassDefault
	case r.IsDefault:
		kind = kindIngressDefault
	case r.isSlashRedirect:
		seniority = 0 // a generated redirect loses every tie
	case r.Type == model.PathExact:
		kind = kindExact
	case r.Type == model.PathRegex:
		prefix := literalPrefix(strings.TrimPrefix(r.OriginalPath, "^"))
		path = strings.TrimSuffix(prefix, "/")
	}
	return table.Rank{0, kind, uint16(len(path)), seniority} // rankRegexPaths may set the first element later
}

// reportPerNamespaceSettings adds a finding for each Ingress with a server-snippet or TLS settings. For rules without a
// host, minato applies these within one namespace, whereas ingress-nginx applies them to all.
func (h *hostBuilder) reportPerNamespaceSettings(ingresses []*model.Ingress) {
	for _, ing := range ingresses {
		if ing.TakenOver && (ing.Protection().CoversWholeHosts || ing.ServerSettings != model.ServerSettings{}) {
			h.addFinding(ing.Name, model.SettingIgnored.Findingf("unlike in ingress-nginx, its server-snippet and its "+
				"settings for TLS do not count for the rules without a host of other namespaces; give the rules a host, or "+
				"set --share-hosts"))
		}
	}
}
